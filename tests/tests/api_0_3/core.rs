//! The public items of `raft_core` in release 0.3.0.

mod root {
    use raft_core::{
        Ballot, Body, ChangeError, Compaction, Config, ConfigError, Counters, Effect, Effects,
        Entry, Envelope, FatalError, FetchFailed, FetchFor, FetchId, FlowKind, Input, Leases,
        LogIndex, LogPos, Membership, MembershipChange, MembershipError, Message, Micros,
        NodeChange, NodeId, NodeInfo, Outcome, PeerStatus, PersistSeq, ProbeId, Quarantine, Raft,
        ReadSeq, Recovered, Reject, RoleChange, RoleKind, SnapshotMeta, StartError, Status, Term,
        Ticket, TransferError, VoteKind, Voters, WriteOp,
    };
}

mod codec {
    use raft_core::codec::{
        DecodeError, ENTRY_HEADER_BYTES, decode_entries, decode_membership, encode_entries,
        encode_entries_into, encode_membership_into, encoded_len,
    };

    use bytes::Bytes;
    use raft_core::{Entry, Membership, MembershipError};

    calls! {
        DecodeError::is_newer(it: &DecodeError) -> bool;
        decode_entries(input: Bytes) -> Result<Vec<Entry>, DecodeError>;
        decode_membership(input: Bytes) -> Result<Membership, DecodeError>;
        encode_entries(entries: &[Entry]) -> Vec<u8>;
        encode_entries_into(entries: &[Entry], out: &mut Vec<u8>);
        encode_membership_into(membership: &Membership, out: &mut Vec<u8>);
        encoded_len(entry: &Entry) -> usize;
    }

    constants! {
        ENTRY_HEADER_BYTES: usize;
    }

    open_enums! {
        DecodeError { Truncated { field: &'static str }, Unknown { field: &'static str, value: u64 },
            Trailing { count: usize }, NotUtf8, Membership(a: MembershipError) }
    }
}
