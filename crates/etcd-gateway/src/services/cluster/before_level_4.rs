//! Adds and moves members in a cluster below feature level 4, whose membership has no names or URLs.

use std::time::Duration;

use etcd_wire::messages::Member;
use kv_types::MemberChange;
use raft_core::NodeId;
use tokio::time::sleep;

use super::invalid_urls;
use crate::{caller::Caller, errors::GrpcResult};

/// The interval between attempts to promote a new member.
const PROMOTE_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the address in a member's URL list, which must have exactly one entry.
fn address(urls: &[String]) -> GrpcResult<&str> {
    let [url] = urls else { return Err(invalid_urls()) };
    let address = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    address.filter(|it| !it.contains('/')).ok_or_else(invalid_urls)
}

/// Derives the client address of a new member from its `peer` address, using the port offset of an existing `member`.
/// In etcd, a new member publishes its client URLs later.
fn client_address(member: &Member, peer: &str) -> Option<String> {
    let port = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok();
    let (peers, clients) = (address(&member.peer_urls).ok()?, address(&member.client_urls).ok()?);
    let (host, peer_port) = (peer.rsplit_once(':')?.0, port(peer)?);
    let client_port = peer_port.wrapping_sub(port(peers)?).wrapping_add(port(clients)?);
    Some(format!("{host}:{client_port}"))
}

/// Returns the change that adds a member at `peer_urls`. `own` is this node.
pub(super) fn addition(own: Option<&Member>, peer_urls: &[String]) -> GrpcResult<MemberChange> {
    let peer = address(peer_urls)?;
    let client_addr = own.and_then(|own| client_address(own, peer)).ok_or_else(invalid_urls)?;
    Ok(MemberChange::Add { peer_addr: peer.to_owned(), client_addr })
}

/// Returns the change that moves member `id` to `peer_urls`.
pub(super) fn update(id: u64, peer_urls: &[String], client_addr: &str) -> GrpcResult<MemberChange> {
    Ok(MemberChange::Move {
        id,
        peer_addr: address(peer_urls)?.to_owned(),
        client_addr: client_addr.to_owned(),
    })
}

impl Caller {
    /// Promotes a learner once it has caught up. Gives up if the learner is removed or this node stops.
    pub(super) async fn promote_when_ready(self, id: NodeId) {
        // A follower may not have applied the addition yet.
        let mut is_known = false;
        while !self.view().is_stopping() {
            is_known = is_known || self.barrier().await.is_ok();
            let membership = self.view().membership();
            match membership.nodes().get(&id) {
                None if is_known => return,
                Some(_) if membership.is_voter(id) => return,
                // The learner has started. The leader rejects the promotion while it lags.
                Some(node) if node.storage_id.is_some() => {
                    drop(self.change(MemberChange::Promote { id: id.get() }).await);
                }
                Some(_) | None => {}
            }
            sleep(PROMOTE_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_address_keeps_port_offset() {
        let urls = |address: &str| vec![format!("http://{address}")];
        let member = Member {
            peer_urls: urls("127.0.0.1:4331"),
            client_urls: urls("127.0.0.1:3331"),
            ..Member::default()
        };
        let found = |peer| client_address(&member, peer);
        assert_eq!(found("127.0.0.1:4335").as_deref(), Some("127.0.0.1:3335"));
        assert_eq!(found("[::1]:4331").as_deref(), Some("[::1]:3331"));
        assert_eq!(found("host"), None);
    }
}
