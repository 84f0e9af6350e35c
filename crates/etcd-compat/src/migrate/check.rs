//! `kv-server migrate check`: runs the steps of a swap on a snapshot, with the code that the swap itself uses.

use std::{
    collections::BTreeSet,
    env,
    ffi::OsString,
    fmt::Display,
    fs::{self, File, Permissions},
    io,
    net::UdpSocket,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use arc_swap::ArcSwap;
use clap::ArgMatches;
use etcd_wire::{
    backend::Backend,
    bolt::Database,
    member::{DATABASE_PATH, v2_keys, wal_owner},
    messages::Member,
};
use futures::future::join_all;
use kv_config::{
    listen::{ListenConfig, ListenSocket},
    settings::{OperationsConfig, ServerConfig},
};
use kv_node::cluster::tls::NodeTls;
use kv_replica::{Assignment, Progress, StorageConfig, check_name, main_address};
use kv_state::identity::IDENTITY_FILE;
use kv_types::{
    ChangeLog as _,
    units::{counted, replace_controls},
};
use raft_core::{Membership, NodeInfo};
use rustix::fs::{Access, access, statvfs};

use super::{
    live::{Connection, Dialer, Failure, probe},
    manifest::Container,
    usage::{Limits, Load},
};
use crate::{
    Plan,
    flags::{Flags, Invocation},
    output, plan,
    restore::{START_OVER, occupied_names, source::Contents},
    tls::SelfSigned,
};

/// The findings, which are printed as they are made.
#[derive(Default)]
struct Report {
    problems: u64,
}

fn print(verdict: &str, topic: &str, text: impl Display) {
    let line = format!("{verdict:<8} {topic:<13} {text}").replace('\n', " ");
    output::out(&replace_controls(&line, |it| it.escape_unicode().to_string()));
}

fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes.div_ceil(1_000_000))
}

pub(super) fn run(matches: &ArgMatches) -> bool {
    let mut report = Report::default();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let rehearsed =
        runtime.map_err(Failure::from).and_then(|it| it.block_on(report.rehearse(matches)));
    if let Err(error) = rehearsed {
        report.problem("rehearsal", format_args!("cannot continue: {error}"));
    }
    if report.problems == 0 {
        output::out("this member is ready for the swap");
        return true;
    }
    output::out(&format!("this member is not ready: {}", counted(report.problems, "problem")));
    false
}

impl Report {
    fn problem(&mut self, topic: &str, text: impl Display) {
        self.problems += 1;
        print("problem", topic, text);
    }

    /// Reports that a topic is in order, or its `problems`.
    fn verdict(
        &mut self,
        topic: &str,
        problems: impl IntoIterator<Item = String>,
        summary: impl Display,
    ) {
        let before = self.problems;
        problems.into_iter().for_each(|text| self.problem(topic, text));
        if self.problems == before {
            print("ok", topic, summary);
        }
    }

    async fn rehearse(&mut self, matches: &ArgMatches) -> Result<(), Failure> {
        let container = match matches.get_one::<PathBuf>("manifest") {
            Some(path) => Container::read(path)?,
            None => Container {
                arguments: matches
                    .get_many::<OsString>("flags")
                    .into_iter()
                    .flatten()
                    .cloned()
                    .collect(),
                environment: env::vars_os().collect(),
                startup_limit: None,
                lacks_user: false,
            },
        };
        let Some(plan) = self.flags(&container)? else { return Ok(()) };
        let config = plan.configured.resolved.server.as_ref().ok_or("the flags are incomplete")?;
        let settings = &plan.configured.operations;
        let own_id = self.directory(&config.data_dir, plan.restore.wal_dir.as_deref());

        let dialer = Dialer::new(matches, settings.tls.as_ref())?;
        let advertised = settings.members.advertise_client.join(",");
        let advise = |error| format!("{error}; check --endpoints, --cacert, --cert and --user");
        let endpoints = matches.get_one::<String>("endpoints").unwrap_or(&advertised);
        let etcd = dialer.connect(endpoints).await.map_err(advise)?;
        if etcd.status.is_learner {
            return Err("this endpoint is a learner: promote or remove it first".into());
        }
        let members = etcd.members().await.map_err(advise)?;
        self.members(&etcd, &members, own_id).await;
        if plan.restore.is_forced && members.len() > 1 {
            self.problem("flags", "--force-new-cluster would split this member off: remove it");
        }
        let own = members.iter().find(|it| Some(it.id) == own_id);
        self.certificates(settings, &plan.self_signed, own.filter(|_| members.len() > 1))?;

        let scratch =
            tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()?;
        let snapshot = etcd.snapshot(scratch.path()).await.map_err(advise)?;
        let (leases, conversion) = self.data(snapshot, scratch.path(), config)?;
        let load = worst_load(&dialer, endpoints, &settings.listen, &members, own_id).await;
        self.usage(load, leases, config, settings);
        let Some(conversion) = conversion else { return Ok(()) };
        self.space(tree_bytes(scratch.path())?, config, settings.quota_bytes);
        self.downtime(
            conversion + config.raft.election + config.raft.election_jitter,
            container.startup_limit,
        );
        Ok(())
    }

    fn flags(&mut self, container: &Container) -> Result<Option<Plan>, Failure> {
        let Invocation::Run(flags) = Flags::parse(container.arguments.clone())? else {
            return Err("these flags start no member".into());
        };
        let planned = plan(flags, &container.environment);
        let errors = planned.as_ref().err().into_iter().flatten();
        self.verdict("flags", errors.map(ToString::to_string), "all are accepted");
        let Ok(mut plan) = planned else { return Ok(None) };
        unusable_outputs(&plan).for_each(|text| self.problem("flags", text));
        if plan.restore.wal_dir.is_some() {
            plan.ignored.retain(|flag| *flag != "wal-dir");
            print(
                "differs",
                "flags",
                "keep wal-dir for the import and the way back, but the log moves to the data directory",
            );
        }
        plan.warnings.iter().for_each(|text| print("differs", "flags", text));
        if !plan.ignored.is_empty() {
            print(
                "differs",
                "flags",
                format_args!("these have no effect: {}", plan.ignored.join(", ")),
            );
        }
        if plan.ignored.contains(&"enable-v2") {
            print("differs", "data", "API v2 is not served");
        }
        if container.lacks_user {
            print(
                "differs",
                "manifest",
                "the image kv-server does not run as root: use kv-server-etcd, or set runAsUser to the owner of the files",
            );
        }
        Ok(Some(plan))
    }

    /// Returns the id of the member that owns the directory.
    fn directory(&mut self, dir: &Path, wal_dir: Option<&Path>) -> Option<u64> {
        let wal_dir = wal_dir.map_or_else(|| dir.join("member/wal"), Path::to_owned);
        let needs = [
            (dir.to_owned(), Access::WRITE_OK),
            (dir.join("member/snap"), Access::WRITE_OK),
            (dir.join(DATABASE_PATH), Access::READ_OK),
        ];
        let denied = needs.iter().find_map(|(path, mode)| {
            let error = access(path, *mode).err()?;
            Some(format!("{}: {error}; run this on the member's host, as its user", path.display()))
        });
        let owner = wal_owner(&wal_dir);
        let unreadable = || format!("{} holds no readable WAL: check --wal-dir", wal_dir.display());
        let occupied = dir.join(IDENTITY_FILE).exists().then(|| {
            format!(
                "it holds a node from an earlier swap; to import etcd's data again, {START_OVER}"
            )
        });
        let occupied = occupied.map_or_else(|| occupied_names(dir).collect(), |it| vec![it]);
        let problems =
            denied.or_else(|| owner.is_none().then(unreadable)).into_iter().chain(occupied);
        self.verdict("directory", problems, dir.display());
        let v2 = v2_keys(dir, &wal_dir, SystemTime::now());
        if let Some(first) = v2.first() {
            let keys = counted(v2.len() as u64, "key");
            let advice =
                "move their clients to API v3, and delete the keys (Patroni: the section `etcd3`)";
            self.problem(
                "data",
                format_args!("the swap would drop {keys} of API v2, such as {first}: {advice}"),
            );
        }
        owner
    }

    async fn members(&mut self, etcd: &Connection, members: &[Member], own: Option<u64>) {
        let status = &etcd.status;
        let mut problems = Vec::from_iter(
            status.errors.iter().map(|it| format!("etcd reports `{it}`: find the cause first")),
        );
        if let Some(own) = own.filter(|own| members.iter().all(|it| it.id != *own)) {
            problems.push(format!(
                "the directory belongs to {own:x}, which is not a member of this cluster"
            ));
        }
        for member @ Member { id, name, .. } in members {
            let problem = if member.is_learner || name.is_empty() {
                "it is a learner or has not started: promote or remove it".to_owned()
            } else if let Err(reason) =
                check_name(name).and_then(|()| main_address(&member.peer_urls))
            {
                reason
            } else if status.header.as_ref().is_some_and(|it| it.member_id == *id) {
                continue;
            } else if let Err(error) = probe(&member.peer_urls).await {
                format!("{error}: start or remove it")
            } else {
                continue;
            };
            problems.push(format!("member {id:x} ({name}): {problem}"));
        }
        self.verdict(
            "members",
            problems,
            format_args!("{} of etcd {}", counted(members.len() as u64, "voter"), status.version),
        );
        print(
            "differs",
            "members",
            "they are listed with the ids 1, 2, …; commands also accept etcd's ids",
        );
        print("differs", "members", "the Raft term and index jump ahead, so that neither falls");
        if status.version.starts_with("3.4.") {
            print(
                "differs",
                "members",
                "with etcd 3.4, the last write before it stops must be to a key",
            );
        }
    }

    /// Checks the TLS files. `own` is this member, if it has peers.
    fn certificates(
        &mut self,
        settings: &OperationsConfig,
        self_signed: &[SelfSigned],
        own: Option<&Member>,
    ) -> Result<(), Failure> {
        let Some(mut files) = settings.tls.clone() else { return Ok(()) };
        let scratch = tempfile::tempdir()?;
        self_signed.iter().try_for_each(|it| it.rehearse(scratch.path(), &mut files))?;
        if !self_signed.is_empty() {
            print("differs", "certificates", "the self-signed ones in fixtures/ are replaced");
        }
        let tls =
            match NodeTls::load(files, Arc::new(ArcSwap::from_pointee(settings.clone())), None) {
                Ok(tls) => tls,
                Err(error) => {
                    self.problem("certificates", error);
                    return Ok(());
                }
            };
        let own = own.filter(|it| it.peer_urls.iter().any(|url| url.starts_with("https:")));
        let address = own.and_then(|it| main_address(&it.peer_urls).ok());
        let problems =
            BTreeSet::from_iter(address.into_iter().flat_map(|it| tls.peer_problems(it)));
        for warning in tls.warnings().iter().filter(|it| !problems.contains(*it)) {
            print("differs", "certificates", warning);
        }
        let problems = problems.into_iter().map(|it| format!("peers would refuse this node: {it}"));
        self.verdict("certificates", problems, "this member's files are usable");
        Ok(())
    }

    /// Converts the snapshot into `scratch`. Returns the number of leases, and the time that the conversion took if it is possible.
    fn data(
        &mut self,
        snapshot: File,
        scratch: &Path,
        config: &ServerConfig,
    ) -> Result<(usize, Option<Duration>), Failure> {
        let began = Instant::now();
        let contents = Contents::read(Backend::read(Database::open(snapshot)?)?)?;
        let (Contents { backend, survey }, problems) = (&contents, contents.problems());
        let summary = format!(
            "revisions {} to {}, {} and {}",
            survey.oldest,
            survey.revision,
            counted(backend.leases().len() as u64, "lease"),
            counted(backend.access.backup.users.len() as u64, "user")
        );
        self.verdict("data", problems.clone(), summary);
        contents.warnings().iter().for_each(|text| print("differs", "data", text));
        let leases = backend.leases().len();
        if !problems.is_empty() {
            return Ok((leases, None));
        }
        let (node_id, peer_addr) = (config.node_id, config.listen_peer.to_string());
        let info = NodeInfo { peer_addr, client_addr: String::new(), storage_id: None };
        let founders = Some(Membership::of_voters([(node_id, info)].into())?);
        let converted = contents.convert(
            scratch,
            config,
            &Assignment { cluster_id: 1, node_id, founders },
            &Progress::default(),
        );
        converted.map_err(|error| {
            format!("the conversion in {} (TMPDIR) failed: {error}", scratch.display())
        })?;
        Ok((leases, Some(began.elapsed())))
    }

    fn usage(
        &mut self,
        load: Option<Load>,
        leases: usize,
        config: &ServerConfig,
        settings: &OperationsConfig,
    ) {
        let limits = Limits {
            client_memory: settings.client_memory_bytes as u64,
            connections: config.limits.connections as u64,
        };
        let problems = load.unwrap_or_default().problems(leases, &limits);
        match load {
            Some(load) => self.verdict("clients", problems, load.summary(leases)),
            None => {
                problems.iter().for_each(|text| self.problem("clients", text));
                print(
                    "differs",
                    "clients",
                    "etcd's /metrics cannot be read, so compare its clients with the limits in docs/operate/sizing.md",
                );
            }
        }
    }

    fn space(&mut self, tables: u64, config: &ServerConfig, quota: u64) {
        let Ok(disk) = statvfs(&config.data_dir) else { return };
        // Compactions rewrite tables while the conversion runs.
        let needed = 2 * tables + StorageConfig::from(&config.storage).space_reserve_bytes;
        let free = disk.f_bavail * disk.f_frsize;
        let summary = format!(
            "the data takes {}; the swap needs {}, and {} are free",
            megabytes(tables),
            megabytes(needed),
            megabytes(free)
        );
        let over_quota = || {
            format!("the data takes {}: raise --quota-backend-bytes, or compact", megabytes(tables))
        };
        let problems = [
            (needed > free).then(|| summary.clone()),
            (quota > 0 && tables > quota).then(over_quota),
        ];
        self.verdict("disk", problems.into_iter().flatten(), summary);
    }

    fn downtime(&mut self, expected: Duration, startup_limit: Option<Duration>) {
        let summary =
            format!("about {} s from the start of the last member", expected.as_secs() + 1);
        let probe = startup_limit.filter(|limit| *limit < 2 * expected);
        let probe = probe.map(|it| {
            format!(
                "{summary}, but the startup probe allows only {} s: raise its failureThreshold",
                it.as_secs()
            )
        });
        self.verdict("downtime", probe, summary);
    }
}

/// Returns the load that this member may have to carry when another has failed. A member that does not tell counts like this one.
async fn worst_load(
    dialer: &Dialer,
    endpoints: &str,
    listen: &ListenConfig,
    members: &[Member],
    own_id: Option<u64>,
) -> Option<Load> {
    // With a separate listener for HTTP, the client URLs serve no metrics.
    let local = listen.probes.iter().chain(&listen.http).map(ToString::to_string);
    let urls = Vec::from_iter(local.chain([endpoints.to_owned()]));
    let own = dialer.load(&urls.join(",")).await?;
    let others = members.iter().filter(|it| Some(it.id) != own_id);
    let others = others.map(async |it| dialer.load(&it.client_urls.join(",")).await.unwrap_or(own));
    Some(own.after_failure(&join_all(others).await))
}

/// Describes the log files and the addresses that a node could not open on this host.
fn unusable_outputs(plan: &Plan) -> impl Iterator<Item = String> {
    let files =
        plan.log_outputs.split(',').map(|it| Path::new(it.trim())).filter(|it| it.is_absolute());
    let files = files.filter_map(|file| {
        let target = if file.exists() { file } else { file.parent()? };
        let error = access(target, Access::WRITE_OK).err()?;
        Some(format!("cannot write the log file {}: {error}", file.display()))
    });
    let ListenConfig { client, peer, http, probes, .. } = &plan.configured.operations.listen;
    let addresses = [client, peer, http, probes].into_iter().flatten().filter_map(|listener| {
        let ListenSocket::Ip(address) = listener.socket else { return None };
        // etcd still has the port.
        let error = UdpSocket::bind((address.ip(), 0)).err()?;
        Some(format!("cannot listen on {address}: {error}"))
    });
    files.chain(addresses)
}

/// Returns the size of the files below `dir`, without the preallocated log.
fn tree_bytes(dir: &Path) -> io::Result<u64> {
    let bytes = fs::read_dir(dir)?.map(|entry| match entry? {
        log if log.file_name() == kv_replica::LOG_DIR => Ok(0),
        tree if tree.file_type()?.is_dir() => tree_bytes(&tree.path()),
        file => Ok(file.metadata()?.len()),
    });
    bytes.sum()
}
