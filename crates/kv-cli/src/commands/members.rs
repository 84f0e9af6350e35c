//! `members` and `transfer-leader`: changes of membership and leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use kv_client::{Client, Effect, Error, ErrorKind, admin::NewMember, tools::join_command};
use kv_formats::jsonl::Object;
use kv_net::tls::is_loopback;
use kv_types::{
    MemberStatus,
    reported_settings::{INSECURE, TLS_REQUIRED},
    units::host_of,
};

use super::{client, protection::has_open_peer_port, reported, shrink::shrink, takeover};
use crate::args::{Addresses, Format, Global, Member, Members};
use crate::ask::confirm_change;
use crate::failure::Failure;
use crate::output::{Output, escape, join_ids, narrate};
use crate::progress::{Progress, waiting};

/// The retry interval while a learner catches up.
const POLL: Duration = Duration::from_millis(100);

pub(crate) async fn members(global: &Global, args: Members) -> Result<(), Failure> {
    let output = Output::new(global.output)?;
    let kv = client(global)?;
    let cluster = kv.cluster();
    // Before the change, which may remove the only node that this client knows.
    let names = match args {
        Members::List
        | Members::Add { .. }
        | Members::Shrink { .. }
        | Members::Takeover { .. }
        | Members::LostWrites { .. }
        | Members::Rejoin { .. } => BTreeMap::new(),
        Members::Promote { .. }
        | Members::Replace { .. }
        | Members::Demote { .. }
        | Members::Switch { .. }
        | Members::Remove { .. }
        | Members::Move { .. } => cluster.member_names().await,
    };
    let done = match args {
        Members::List => {
            let found = cluster.members().await.map_err(Failure::Read)?;
            return list(output, &found, &cluster.member_names().await);
        }
        Members::Add { addresses } => {
            let security = Security::of(&kv, &addresses).await;
            return match cluster.add_learner(&addresses.peer, &addresses.client).await {
                Ok(added) => added_node(output, &added, &addresses, security),
                Err(error) => Err(not_added(&kv, error, &addresses).await),
            };
        }
        Members::Promote { id, wait } => {
            let id = find(&kv, id, &names).await?;
            retry_while_refused(wait, async || cluster.promote(id).await).await
        }
        Members::Replace { id, by, wait } => {
            retry_while_refused(wait, async || cluster.replace(id, by).await).await
        }
        Members::Demote { id } => cluster.demote(find(&kv, id, &names).await?).await,
        Members::Switch { voters, wait } => {
            let named = try_join_all(voters.into_iter().map(|it| find(&kv, it, &names))).await?;
            let voters = confirm_voters(global, &kv, BTreeSet::from_iter(named)).await?;
            retry_while_refused(wait, async || cluster.switch(&voters).await).await
        }
        Members::Takeover { voters, keep_leases } => {
            let (members, names) = takeover::take_over(global, &kv, voters, keep_leases).await?;
            return list(output, &members, &names);
        }
        Members::LostWrites { backup } => return takeover::lost_writes(global, &kv, &backup).await,
        Members::Rejoin { nodes, wait } => {
            return takeover::rejoin(global, &kv, &nodes, wait).await;
        }
        Members::Remove { id } => cluster.remove(find(&kv, id, &names).await?).await,
        Members::Shrink { from, to } => return shrink(&cluster, &from, &to).await,
        Members::Move { id, addresses } => {
            cluster.relocate(id, addresses.peer, addresses.client).await
        }
    };
    // Print the resulting membership.
    list(output, &done.map_err(Failure::Write)?, &names)
}

/// Returns the id of `member`. A name must belong to exactly one current member.
async fn find(kv: &Client, member: Member, names: &BTreeMap<u64, String>) -> Result<u64, Failure> {
    let name = match member {
        Member::Id(id) => return Ok(id),
        Member::Name(name) => name,
    };
    let members = kv.cluster().members().await.map_err(Failure::Read)?.members;
    let ids: Vec<u64> =
        members.iter().map(|it| it.id).filter(|id| names.get(id) == Some(&name)).collect();
    let problem = match *ids {
        [id] => return Ok(id),
        [] => "no member has",
        [..] => "several members have",
    };
    Err(Failure::usage(
        format!("{problem} the name {}", escape(name.as_bytes())),
        "kvctl members list",
    ))
}

/// Returns the new voters of a switch. Asks first if they are not `named`, or fewer than the current ones.
async fn confirm_voters(
    global: &Global,
    kv: &Client,
    named: BTreeSet<u64>,
) -> Result<Vec<u64>, Failure> {
    let members = kv.cluster().members().await.map_err(Failure::Read)?.members;
    let ids = |voter| Vec::from_iter(members.iter().filter(|it| it.voter == voter).map(|it| it.id));
    let (old, needs_confirmation) = (ids(true), named.len() < ids(true).len());
    let new = if named.is_empty() { ids(false) } else { Vec::from_iter(named) };
    if new.is_empty() {
        return Err(Failure::refused(
            "the cluster has no standby",
            "add some, as in docs/operate/sites.md, or name the new voters",
        ));
    }
    if needs_confirmation {
        confirm_change(
            global,
            &format!("replace the voters {} with {}", join_ids(&old), join_ids(&new)),
        )
        .await?;
    }
    Ok(new)
}

/// Retries `change` for up to `wait` while it is refused or its outcome is unknown.
async fn retry_while_refused(
    wait: Option<Duration>,
    change: impl AsyncFn() -> kv_client::Result<kv_client::admin::Members>,
) -> kv_client::Result<kv_client::admin::Members> {
    let until = wait.map(|wait| Instant::now() + wait);
    let progress = Progress::new(None);
    loop {
        match change().await {
            Err(error)
                if (error.kind() == ErrorKind::Refused || error.effect() == Effect::Unknown)
                    && until.is_some_and(|until| Instant::now() + POLL < until) =>
            {
                progress.wait(&error.to_string());
                tokio::time::sleep(POLL).await;
            }
            done => return done,
        }
    }
}

/// The last column only appears if any member has a name.
const HEADER: [&str; 5] = ["node", "peer address", "client address", "voter", "name"];

fn list(
    mut output: Output,
    found: &kv_client::admin::Members,
    names: &BTreeMap<u64, String>,
) -> Result<(), Failure> {
    let header = &HEADER[..HEADER.len() - usize::from(names.is_empty())];
    let cell = |text: &str| if text.is_empty() { "-".to_owned() } else { escape(text.as_bytes()) };
    let row = |member: &MemberStatus| {
        let voter = if member.voter { "voter" } else { "learner" };
        let name = names.get(&member.id).map_or("", String::as_str);
        let id = member.id.to_string();
        let cells: [&str; 5] = [&id, &member.peer_addr, &member.client_addr, voter, name];
        cells.into_iter().take(header.len()).map(cell).collect::<Vec<_>>()
    };
    match output.format() {
        Format::Json => {
            let members = found.members.iter().map(|member| {
                let object = Object::new()
                    .with("id", member.id)
                    .with("peer_addr", member.peer_addr.as_str())
                    .with("client_addr", member.client_addr.as_str())
                    .with("voter", member.voter);
                names
                    .get(&member.id)
                    .into_iter()
                    .fold(object, |object, name| object.with("name", name.as_str()))
            });
            let document = Object::new()
                .with("revision", found.revision.0)
                .with_list("members", members.collect());
            output.line(&document.to_line())?;
        }
        Format::Plain | Format::Raw => {
            for member in &found.members {
                output.line(&row(member).join("\t"))?;
            }
        }
        Format::Table => output.table(header, found.members.iter().map(row).collect())?,
    }
    output.flush()
}

/// Adds a hint if the address belongs to a member: the new machine may be meant to replace a dead one.
async fn not_added(kv: &Client, error: Error, at: &Addresses) -> Failure {
    if error.kind() != ErrorKind::Refused || error.effect() != Effect::None {
        return Failure::Write(error);
    }
    let members = kv.cluster().members().await.map(|found| found.members).unwrap_or_default();
    let has_address = |member: &&MemberStatus| {
        [&member.peer_addr, &member.client_addr]
            .iter()
            .any(|it| [&at.peer, &at.client].contains(it))
    };
    match members.iter().find(has_address) {
        Some(MemberStatus { id, .. }) => Failure::refused(
            error.to_string(),
            format!("if node {id} is gone for good, remove it first: kvctl members remove {id}"),
        ),
        None => Failure::Write(error),
    }
}

/// The need of a new node for TLS. One node that requires it is enough, since the new one must reach them all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TlsUse {
    None,
    Optional,
    Required,
}

/// The protection that a new node shares with the members.
#[derive(Clone, Copy)]
struct Security {
    tls: TlsUse,
    is_insecure: bool,
    needs_client_certificate: bool,
}

impl Security {
    async fn of(kv: &Client, at: &Addresses) -> Self {
        let status = kv.cluster().report().await;
        let any_sets =
            |setting| status.nodes.iter().any(|it| reported(it, setting) == Some("true"));
        let needs_client_certificate =
            status.nodes.iter().any(|it| it.details.protection.needs_client_certificate);
        let is_open = has_open_peer_port(&status);
        let tls = if !status.nodes.iter().any(|node| node.details.has_certificate) {
            TlsUse::None
        } else if any_sets(TLS_REQUIRED)
            || needs_client_certificate
            || !is_open && !is_loopback(&at.peer)
            || kv.access().report().await.is_ok_and(|it| it.requires_tls)
        {
            TlsUse::Required
        } else {
            TlsUse::Optional
        };
        // `kv-server etcd` always has that setting, also with mutual TLS.
        let is_insecure = any_sets(INSECURE) && (is_open || !needs_client_certificate);
        Self { tls, is_insecure, needs_client_certificate }
    }
}

/// Prints the command that starts the new node.
fn added_node(
    mut output: Output,
    added: &NewMember,
    at: &Addresses,
    Security { tls, is_insecure, needs_client_certificate }: Security,
) -> Result<(), Failure> {
    let data_dir = format!("node-{:02}", added.id);
    let mut command = join_command(added.id, &data_dir, &at.client, &at.peer, &added.cluster_id);
    command.extend(is_insecure.then(|| "--insecure".to_owned()));
    let id = added.id;
    let files = format!(
        "--tls-ca certs/ca.pem --tls-cert certs/node-{id}.pem --tls-key certs/node-{id}.key"
    );
    if tls == TlsUse::Required {
        command.extend(files.split(' ').map(str::to_owned));
        command.extend(needs_client_certificate.then(|| "--tls-client-cert".to_owned()));
    }
    match output.format() {
        Format::Json => {
            let document = Object::new()
                .with("id", added.id)
                .with("cluster_id", added.cluster_id.as_str())
                .with("command", command);
            output.line(&document.to_line())?;
        }
        Format::Plain | Format::Raw => {
            output.line(&format!("{}\t{}\t{}", added.id, added.cluster_id, command.join(" ")))?;
        }
        Format::Table => {
            output.line(&format!("node {} of cluster {}", added.id, added.cluster_id))?;
            output.line(&command.join(" "))?;
        }
    }
    output.flush()?;
    if tls != TlsUse::None {
        let hosts = BTreeSet::from([&at.peer, &at.client].map(|it| host_of(it)));
        let hosts = String::from_iter(hosts.iter().map(|host| format!(" --address {host}")));
        narrate(&format!(
            "first issue its certificate, and copy that to it: kvctl tls node {id}{hosts}"
        ));
    }
    if tls == TlsUse::Optional {
        narrate(&format!("to use TLS like the other nodes, add: {files}"));
    }
    narrate(&format!(
        "start it with that command; when it has caught up: kvctl members promote {id}"
    ));
    Ok(())
}

pub(crate) async fn transfer_leader(global: &Global, to: Option<u64>) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let cluster = client(global)?.cluster();
    let transfer = cluster.transfer_leadership(to);
    let leader = waiting("transferring leadership", transfer).await.map_err(Failure::Write)?;
    match output.format() {
        Format::Json => output.line(&Object::new().with("leader", leader).to_line())?,
        Format::Plain | Format::Raw | Format::Table => output.line(&leader.to_string())?,
    }
    output.flush()
}
