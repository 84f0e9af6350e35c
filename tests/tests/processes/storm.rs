//! The clients of a dead node all arrive at another one at once. The `crowd` benchmark has the same at full size.
//!
//! It needs real time, in which hashing a password has a cost.

use std::sync::Arc;

use etcd_wire::messages::{AuthenticateRequest, AuthenticateResponse};
use futures::{StreamExt as _, future::join_all, stream};
use kv_client::admin::Secret;
use kv_test_client::{
    FrontEnd, Op, Session, WATCH, etcd_watch, in_time, native_watch, ok, texts, watched,
};
use kv_types::{AccessChange, LeaseId, Response};

use crate::secured::Secured;

const AGENTS: u64 = 24;
/// etcd's clients log in once for each of their streams.
const STREAMS: usize = 100;
const PASSWORD: &str = "correct horse";
const KEY: &str = "app/orders";

#[tokio::test(flavor = "multi_thread")]
async fn agents_of_a_dead_leader_log_in_renew_and_resume_at_once() {
    let mut secured = Secured::start(3).await;
    let secret = Secret::Password(PASSWORD.into());
    secured.root.change_access(AccessChange::SetSecret { user: "ci".into(), secret }).await;
    let leader = secured.cluster.wait_for_agreement().await.node;
    let connector = secured.connector();
    let connect =
        |front_end, endpoint| Session::connect(front_end, Arc::clone(&connector), endpoint);
    let mut old = connect(FrontEnd::Native, secured.cluster.endpoint(leader)).await;
    old.login("ci", PASSWORD).await.unwrap();
    for lease in 1..=AGENTS {
        old.run(Op::Grant { lease: LeaseId(lease), seconds: 60 }).await.unwrap();
    }
    let after = old.put(KEY, LeaseId::NONE).await - 1;
    secured.cluster.kill(leader);
    secured.cluster.wait_for_agreement().await;

    // One by one, because these sessions would not repeat a handshake that a busy machine has delayed.
    let (survivor, mut agents) =
        (secured.cluster.endpoint(secured.cluster.others(leader)[0]), Vec::new());
    for lease in 1..=AGENTS {
        let front_end = if lease % 2 == 0 { FrontEnd::Native } else { FrontEnd::Grpc };
        agents.push((lease, front_end, connect(front_end, survivor.clone()).await));
    }
    let resume = async |(lease, front_end, mut session): (u64, FrontEnd, Session)| {
        let missed = if front_end == FrontEnd::Native {
            session.login("ci", PASSWORD).await.unwrap();
            let response = session.execute(native_watch(KEY, after)).await;
            let Ok(Response::Changes { changes, .. }) = response else { panic!("{response:?}") };
            Ok(texts(changes.into_iter().map(|it| it.key)))
        } else {
            let (channel, login) = (
                session.channel(),
                AuthenticateRequest { name: "ci".into(), password: PASSWORD.into() },
            );
            let log_in =
                |_| channel.ask::<AuthenticateResponse>("etcdserverpb.Auth/Authenticate", &login);
            for response in join_all((0..STREAMS).map(log_in)).await {
                session.token = response.unwrap().token;
            }
            let requests = stream::iter([etcd_watch(KEY, after)]).chain(stream::pending());
            let mut responses = session.channel().stream(WATCH, requests).await.unwrap();
            let _created = responses.next().await.unwrap();
            watched(responses.next().await.unwrap().unwrap())
        };
        assert_eq!(missed, ok(&[KEY]));
        session.run(Op::KeepAlive(LeaseId(lease))).await.unwrap();
    };
    in_time(join_all(agents.into_iter().map(resume))).await;
}
