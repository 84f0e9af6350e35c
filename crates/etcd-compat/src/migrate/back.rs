//! `kv-server migrate back`: turns a node's data directory into that of an etcd member.
//!
//! ```text
//! 1. fence member/, and write etcd's files beside the note     a crash leaves the node
//! 2. replace the note with the database                        from here on, etcd starts, and the node does not
//! 3. move the node's files into a subdirectory                 a second run completes this
//! ```
//!
//! etcd never compares its members' databases. The cluster id is therefore a digest of the database, so that members with
//! different data refuse each other, and a majority with one id has every acknowledged write.

use std::{
    cell::Cell,
    fs::{self, File},
    io::{self, BufWriter, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::ArgMatches;
use etcd_wire::{
    auth::root_can_log_in,
    export::{StreamedDatabase, Visit, record},
    member::{DATABASE_PATH, Member, founding, wal_owner},
};
use kv_node::discovery::EtcdOrigin;
use kv_replica::{FinalState, IMPORTED_FILE, Retiring};
use kv_runtime::entropy;
use kv_state::{
    identity::{IDENTITY_FILE, Identity},
    level::Level,
};
use kv_types::{
    AccessBackup, BACKUP, OPERATOR, Permission, ROOT, bcrypt_cost,
    revocation::Revocation,
    show_name,
    units::{Warning, counted},
};
use lsm_store::{
    small_file,
    vfs::{RealVfs, Vfs, create_dir_durable},
};
use raft_core::{Attributes, NodeId};

use crate::{
    output,
    restore::{self, IMPORT_FILES, fence, force},
};

/// The directory that receives the node's files. It exists from step 1 until the end of step 3.
const RETIRING_DIR: &str = "retiring";
/// The file in that directory from which a second run can print the result.
const RESULT_FILE: &str = "RESULT";
const NEW_DATABASE: &str = "member/snap/db.new";

pub(super) fn run(matches: &ArgMatches) -> bool {
    let path = |name| matches.get_one::<PathBuf>(name).cloned();
    let Some(dir) = path("data-dir") else { return false };
    let wal_dir = path("wal-dir").unwrap_or_else(|| dir.join("member/wal"));
    let migrated = migrate(&dir, &wal_dir, matches.get_flag("drop-revocations"));
    if let Err(error) = &migrated {
        output::narrate(&format!("error: cannot prepare {} for etcd: {error}", dir.display()));
    }
    migrated.is_ok()
}

fn migrate(dir: &Path, wal_dir: &Path, drops_revocations: bool) -> io::Result<()> {
    let owner = fs::metadata(dir.join("member")).or_else(|_absent| fs::metadata(dir))?.uid();
    if owner != 0 && rustix::process::geteuid().is_root() {
        return Err(io::Error::other(format!(
            "etcd could not open files that root creates: run this as user {owner}, after a `chown -R {owner}` of the \
             directory if the node has run as root"
        )));
    }
    let (vfs, retiring): (Arc<dyn Vfs>, _) = (Arc::new(RealVfs), dir.join(RETIRING_DIR));
    let has_database = dir.join(DATABASE_PATH).try_exists()? && !fence::is_set(dir)?;
    let node = if has_database && retiring.try_exists()? {
        Retiring::lock(&vfs, dir).map_err(io::Error::other)?
    } else if has_database && !dir.join(IDENTITY_FILE).try_exists()? {
        output::narrate(
            "nothing to do: this is etcd's data directory already. If this member never ran kv-server while others did, its data is \
             stale: do not start it, but add it to etcd again",
        );
        return Ok(());
    } else {
        // A database that this node has not imported may be the only copy of its data.
        restore::check(dir)?;
        let read = Retiring::read(&vfs, dir, entropy(), |state| {
            if !drops_revocations {
                refuse_revocations(&state.state.access().now().backup())?;
            }
            write_member(dir, wal_dir, state)
        });
        let (node, summary) = read.map_err(io::Error::other)?;
        let summary = summary?;
        create_dir_durable(&RealVfs, &retiring)?;
        small_file::replace(&RealVfs, &retiring.join(RESULT_FILE), summary.as_bytes())
            .map_err(io::Error::other)?;
        vfs.rename(&dir.join(NEW_DATABASE), &dir.join(DATABASE_PATH))?;
        RealVfs.sync_dir(&dir.join("member/snap"))?;
        node
    };
    output::out(&fs::read_to_string(retiring.join(RESULT_FILE))?);
    node.move_files(
        &[&IMPORT_FILES[..], &[fence::KEPT_DATABASE, force::MARKER]].concat(),
        &retiring,
    )?;
    let mut names = (1..=u32::MAX).map(|number| dir.join(format!("retired-node-{number}")));
    let retired = names.find(|it| !it.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
    vfs.rename(&retiring, &retired)?;
    RealVfs.sync_dir(dir)?;
    output::narrate(&format!(
        "start etcd once all members are prepared; the node's files are kept in {}",
        retired.display()
    ));
    Ok(())
}

/// Performs step 1, and describes the result.
fn write_member(dir: &Path, wal_dir: &Path, last: &FinalState) -> io::Result<String> {
    let FinalState { membership, recovery, .. } = last;
    if membership.is_joint() {
        return Err(io::Error::other(
            "a change of members is in progress: start the cluster, and let it finish",
        ));
    }
    if !membership.is_voter(recovery.node_id) || !recovery.was_whole {
        return Err(io::Error::other(
            "this node is a learner, or is recovering lost data: prepare the others, and add it to etcd as a new member",
        ));
    }
    if last.state.access().now().is_importing() {
        return Err(io::Error::other(
            "an import from etcd is incomplete, so that etcd still has the current data: keep using it",
        ));
    }
    let known = EtcdOrigin::read(&RealVfs, dir).map_err(io::Error::other)?.members;
    let (own_id, members) = (member_id(&known, recovery.node_id), voters(last, &known));
    if members.len() > 1 && dir.join(force::MARKER).exists() {
        return Err(io::Error::other(
            "the node last ran with --force-new-cluster, with which etcd would remove all other members: remove the flag, and \
             delete the file FORCED",
        ));
    }
    // An import by release 0.4.0 did not record the ids.
    let is_id_known = !known.is_empty() || !dir.join(IMPORTED_FILE).exists();
    check_wal_dir(dir, wal_dir, is_id_known.then_some(own_id))?;
    create_dir_durable(&RealVfs, wal_dir)?;
    fence::set(dir)?;
    let (digest, keys) = write_database(&dir.join(NEW_DATABASE), last, &members)?;
    let cluster_id = next_cluster_id(dir, &digest)?;
    replace_files(
        &dir.join("member/snap"),
        &[".snap", ".snap.db"],
        founding::snapshot_file(&members),
    )?;
    replace_files(wal_dir, &[".wal"], founding::wal_file(cluster_id, own_id, &members))?;
    Ok(format!(
        "cluster {cluster_id:x}: {} and {} at revision {}; the log ended in term {} at index {}",
        counted(members.len() as u64, "member"),
        counted(keys, "key"),
        recovery.revision,
        recovery.last.term,
        recovery.last.index
    ))
}

/// Returns the id that `node` had in etcd, or a new one that a later import cannot take for a node id.
fn member_id(known: &[(u64, NodeId)], node: NodeId) -> u64 {
    let unused = known.iter().map(|it| it.0).fold(1 << 60, u64::max).wrapping_add(node.get());
    known.iter().find(|it| it.1 == node).map_or(unused, |it| it.0)
}

fn voters(
    FinalState { state, membership, .. }: &FinalState,
    known: &[(u64, NodeId)],
) -> Vec<Member> {
    // A member that was added by its address has no URL.
    let mut urls = membership.attributes().values().flat_map(|it| &it.peer_urls);
    let mut client_urls = membership.attributes().values().flat_map(|it| &it.client_urls);
    let has_tls =
        urls.next().or_else(|| client_urls.next()).is_some_and(|it| it.starts_with("https:"));
    let scheme = if has_tls || state.access().now().requires_tls() { "https" } else { "http" };
    let voters = membership.nodes().iter().filter(|(id, _)| membership.is_voter(**id));
    Vec::from_iter(voters.map(|(id, info)| {
        let Attributes { mut name, mut peer_urls, .. } =
            membership.attributes().get(id).cloned().unwrap_or_default();
        if name.is_empty() {
            name = format!("node-{id}");
        }
        if peer_urls.is_empty() {
            let url = format!("{scheme}://{}", info.peer_addr);
            output::narrate(&format!("node {id} has no peer URL: its etcd must listen at {url}"));
            peer_urls.push(url);
        }
        Member { id: member_id(known, *id), name, peer_urls, is_learner: false }
    }))
}

/// Checks that the log that is about to be replaced is the one that etcd will read, and that it is this member's.
fn check_wal_dir(dir: &Path, wal_dir: &Path, member_id: Option<u64>) -> io::Result<()> {
    let was_etcd = dir.join(IMPORTED_FILE).exists() && dir.join("member").exists();
    let is_empty = fs::read_dir(wal_dir).is_ok_and(|mut entries| entries.next().is_none());
    let problem = match wal_owner(wal_dir) {
        // etcd would replay its old log onto the new database.
        None if was_etcd && !is_empty => {
            "does not hold etcd's old log: pass etcd's --wal-dir, and create that directory if it is gone".to_owned()
        }
        Some(owner) if !wal_dir.starts_with(dir) && member_id.is_some_and(|it| it != owner) => {
            format!("holds the log of another member, {owner:x}: check --wal-dir")
        }
        Some(_) | None => return Ok(()),
    };
    Err(io::Error::other(format!("{} {problem}", wal_dir.display())))
}

/// Fails if certificates have been revoked, since etcd would accept them again.
fn refuse_revocations(access: &AccessBackup) -> io::Result<()> {
    let revoked = access.roles.iter().filter_map(|role| Revocation::of_role(&role.name));
    let revoked = Vec::from_iter(revoked.map(|revocation| match revocation {
        Revocation::Key(key) => format!("the revoked certificate with the key {}", show_name(key)),
        Revocation::User { name, .. } => format!("the revoked certificates of {}", show_name(name)),
    }));
    if revoked.is_empty() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "etcd would accept {} again: give it --client-crl-file or a new CA, and then pass --drop-revocations, or undo the \
         revocations that `kvctl tls status` lists",
        revoked.join(", and ")
    )))
}

/// Describes the rules that etcd will not enforce, each with its remedy.
fn unenforced(access: &AccessBackup) -> Vec<String> {
    let mut warnings = Vec::new();
    if access.requires_tls {
        warnings.push("etcd does not require TLS by itself: give it only https:// URLs".to_owned());
    }
    let is_native = |it: &Permission| matches!(it, Permission::Operate | Permission::Admin);
    let grants_more_than_keys =
        |name: &String| match access.roles.iter().find(|it| it.name == *name) {
            Some(role) => role.permissions.iter().any(is_native),
            None => [OPERATOR, BACKUP].contains(&name.as_str()),
        };
    for user in access.users.iter().filter(|_| access.enabled) {
        if user.is_anonymous() {
            warnings.push("etcd has no anonymous access: every client must log in".to_owned());
        } else if user.roles.iter().any(grants_more_than_keys)
            && !user.roles.iter().any(|it| it == ROOT)
        {
            let name = show_name(&user.name);
            warnings.push(format!(
                "{name} keeps only its access to keys: under etcd, all else needs the role root"
            ));
        }
    }
    warnings
}

/// Returns the digest of the database, and the number of keys.
fn write_database(
    path: &Path,
    last: &FinalState,
    members: &[Member],
) -> io::Result<(Vec<u8>, u64)> {
    let access = last.state.access().now().backup();
    let mut hashes = access.users.iter().map(|it| it.hash.expose());
    let has_foreign_hashes = hashes.any(|it| !it.is_empty() && bcrypt_cost(it).is_none());
    if access.enabled && has_foreign_hashes && !root_can_log_in(&access) {
        return Err(io::Error::other(
            "etcd could verify no administrator's password: start the cluster with `auth.bcrypt-cost`, and set the passwords \
             again with `etcdctl user passwd`",
        ));
    }
    if has_foreign_hashes {
        output::narrate(
            &Warning::NotInEtcd.line("etcd cannot verify secrets that were set without `auth.bcrypt-cost`: set them again there"),
        );
    }
    for warning in unenforced(&access) {
        output::narrate(&Warning::NotInEtcd.line(warning));
    }
    if !last.state.limits().map_err(io::Error::other)?.is_empty() {
        output::narrate(&Warning::NotInEtcd.line(
            "etcd has no limits on prefixes or users, so those of `kvctl limit list` are dropped",
        ));
    }
    // The sort takes at most half of the free space, which leaves the rest to the database.
    let export = last.state.export_sorted(record, || true)?;
    let count = Cell::new(0);
    let keys = |with_records: bool, visit: Visit<'_>| {
        export.visit(with_records, |place, size, record| {
            count.set(count.get() + u64::from(with_records));
            visit(place, size, record)
        })
    };
    let database = StreamedDatabase::new(export.revision, keys, &export.leases, &access, members)?;
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    // Each chunk is written when the next one arrives, which leaves out the digest: only a snapshot ends with it.
    let (mut file, mut digest) = (BufWriter::with_capacity(1 << 20, file), Vec::new());
    database.write(|chunk| file.write_all(&std::mem::replace(&mut digest, chunk)))?;
    file.into_inner()?.sync_all()?;
    Ok((digest, count.get()))
}

/// Takes etcd's cluster id from the digest. etcd starts at term 1, so the id must differ from the one that clients know, which
/// came from the same digest if nothing was written since an earlier `migrate back`.
fn next_cluster_id(dir: &Path, digest: &[u8]) -> io::Result<u64> {
    let identity = Identity::read(&RealVfs, dir, Level::NEWEST).map_err(io::Error::other)?;
    let known = identity.map(|it| it.cluster_id & u128::from(u64::MAX));
    let mut ids = digest.as_chunks().0.iter().map(|it| u64::from_be_bytes(*it));
    Ok(ids.find(|it| Some(u128::from(*it)) != known).unwrap_or_default())
}

/// Replaces the files in `dir` whose names have one of the `suffixes`.
fn replace_files(
    dir: &Path,
    suffixes: &[&str],
    (name, contents): (String, Vec<u8>),
) -> io::Result<()> {
    let new = dir.join(name);
    small_file::replace(&RealVfs, &new, &contents).map_err(io::Error::other)?;
    for path in RealVfs.list(dir)? {
        if path != new && suffixes.iter().any(|suffix| path.to_string_lossy().ends_with(suffix)) {
            fs::remove_file(path)?;
        }
    }
    RealVfs.sync_dir(dir)
}
