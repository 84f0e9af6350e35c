//! Crash policies and fault injection rules for the simulated file system.

use std::path::Path;

/// The effect of a crash on bytes that were written but not synced. A byte whose new value equals its durable one is
/// never harmed, because rewriting a sector with the same content is safe on every device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataLoss {
    /// All are lost, and files revert to their synced lengths.
    LoseAll,
    /// All are kept, as if the kernel had written everything back just before.
    KeepAll,
    /// Each 512-byte sector is kept or lost independently, as is a new length.
    Sectors,
    /// Bytes up to a random offset in each file are kept, and the rest are lost.
    Prefix,
    /// The new length is kept, the unsynced bytes read as zero.
    Zeroed,
    /// Like `Prefix`, but the rest of the sector at that offset is garbage.
    Garbage,
}

/// The effect of a crash on names created, renamed, linked or unlinked since the last `sync_dir`.
///
/// A rename never loses the file: the old name is removed only if the new one survives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameLoss {
    /// All changes are lost.
    LoseAll,
    /// All changes are kept.
    KeepAll,
    /// Each change is kept or lost independently.
    Random,
}

/// The effect of a crash on unsynced changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CrashPolicy {
    /// The effect on file contents.
    pub data: DataLoss,
    /// The effect on directory entries.
    pub names: NameLoss,
}

impl CrashPolicy {
    /// Everything that was not synced is lost.
    pub const LOSE_UNSYNCED: Self = Self { data: DataLoss::LoseAll, names: NameLoss::LoseAll };
    /// Everything is kept, synced or not, except for pages whose sync failed.
    pub const KEEP_ALL: Self = Self { data: DataLoss::KeepAll, names: NameLoss::KeepAll };
    /// The policies that crash tests iterate over.
    pub const ALL: [Self; 8] = [
        Self::LOSE_UNSYNCED,
        Self::KEEP_ALL,
        Self { data: DataLoss::Sectors, names: NameLoss::Random },
        Self { data: DataLoss::Prefix, names: NameLoss::Random },
        Self { data: DataLoss::Zeroed, names: NameLoss::KeepAll },
        Self { data: DataLoss::Garbage, names: NameLoss::KeepAll },
        Self { data: DataLoss::LoseAll, names: NameLoss::Random },
        Self { data: DataLoss::KeepAll, names: NameLoss::Random },
    ];
}

/// One kind of call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Op {
    Open,
    Create,
    Rename,
    Link,
    Unlink,
    CreateDir,
    RemoveDir,
    List,
    SyncDir,
    Lock,
    Read,
    Write,
    Sync,
    Len,
    SetLen,
    Allocate,
}

impl Op {
    const fn bit(self) -> u32 {
        1 << self as u32
    }

    /// Returns whether the call changes or syncs something on disk, which makes it a crash point.
    pub(super) fn is_mutating(self) -> bool {
        match self {
            Self::Open | Self::List | Self::Lock | Self::Read | Self::Len => false,
            Self::Create
            | Self::Rename
            | Self::Link
            | Self::Unlink
            | Self::CreateDir
            | Self::RemoveDir
            | Self::SyncDir
            | Self::Write
            | Self::Sync
            | Self::SetLen
            | Self::Allocate => true,
        }
    }
}

/// A set of kinds of calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpSet(u32);

impl OpSet {
    /// Every call.
    pub const ALL: Self = Self(u32::MAX);
    /// Reads of content and of length.
    pub const READS: Self = Self(Op::Read.bit() | Op::Len.bit());
    /// Opening files and listing directories.
    pub const OPENS: Self = Self(Op::Open.bit() | Op::List.bit());
    /// Writes, length changes and preallocation.
    pub const WRITES: Self = Self(Op::Write.bit() | Op::SetLen.bit() | Op::Allocate.bit());
    /// Calls that fail on a full device: writes, preallocation and new names.
    pub const TAKING_ROOM: Self = Self(
        Op::Write.bit()
            | Op::Allocate.bit()
            | Op::Create.bit()
            | Op::Rename.bit()
            | Op::Link.bit()
            | Op::CreateDir.bit(),
    );
    /// Hard links.
    pub const LINKS: Self = Self(Op::Link.bit());
    /// Syncs of files.
    pub const SYNCS: Self = Self(Op::Sync.bit());
    /// Syncs of directories.
    pub const DIR_SYNCS: Self = Self(Op::SyncDir.bit());
    /// Created, renamed, linked and removed names.
    pub const NAMES: Self = Self(
        Op::Create.bit()
            | Op::Rename.bit()
            | Op::Link.bit()
            | Op::Unlink.bit()
            | Op::CreateDir.bit()
            | Op::RemoveDir.bit(),
    );

    /// Returns the union of both sets.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) fn has(self, op: Op) -> bool {
        self.0 & op.bit() != 0
    }
}

/// The error that a fault injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// `EIO`. A failed write is partial. After a failed sync, the unsynced bytes are lost but still readable from
    /// memory, as on Linux, where a failed `fsync` marks the pages clean.
    Io,
    /// `ENOSPC`. A failed write is partial.
    NoSpace,
    /// `EXDEV`: the source and target of a link are on different file systems.
    CrossesDevices,
}

/// The trigger of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultWhen {
    /// The call with this number, counted as by [`MemVfs::calls`](super::MemVfs::calls), once.
    Call(u64),
    /// That call and every later one, until the fault is cleared.
    From(u64),
    /// Each call, with this probability in parts per million.
    Chance(u32),
    /// Every call, until the fault is cleared.
    Always,
}

/// A fault injection rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The kinds of calls affected.
    pub ops: OpSet,
    /// The trigger.
    pub when: FaultWhen,
    /// The error to inject.
    pub kind: FaultKind,
    /// Restricts the fault to paths that contain this text. An empty string matches all paths.
    pub path_contains: String,
}

impl Fault {
    /// Creates a fault that fails call number `call`, of any kind, with `kind`.
    pub fn at_call(call: u64, kind: FaultKind) -> Self {
        Self { ops: OpSet::ALL, when: FaultWhen::Call(call), kind, path_contains: String::new() }
    }

    pub(super) fn applies_to(&self, op: Op, path: &Path) -> bool {
        self.ops.has(op)
            && (self.path_contains.is_empty()
                || path.to_string_lossy().contains(&self.path_contains))
    }
}
