//! Kubernetes' compare-and-swap, which the gateway executes as a conditional put, and transactions that nearly have its shape.

use bytes::Bytes;
use etcd_wire::messages::*;

use super::{Call, Fault, Generator, Outcome, Workload, run};

const REQUESTS: u64 = 600;

impl Generator {
    fn swap(&mut self, now: i64) -> TxnRequest {
        let key = Bytes::from(self.pick(&["a", "b"]));
        let operand = match self.pick(&[now, now, now, now - 1, now - 2, 0, 0, -1]) {
            0 if self.once_in(2) => None,
            revision => Some(Operand::ModRevision(revision)),
        };
        let mut compare = Compare { target: 2, key: key.clone(), operand, ..Compare::default() };
        // Half of these values are random, so the receiving node compresses them.
        let random = (0..1_500).map(|_| self.below(255));
        let large: Bytes = random.chain([0; 1_500]).collect();
        let (lease, prev_kv) = (self.lease(), self.once_in(3));
        let value = self.pick(&[large, "small".into()]);
        let mut put =
            PutRequest { key: key.clone(), value, lease, prev_kv, ..PutRequest::default() };
        let mut get = RangeRequest { key, ..RangeRequest::default() };
        match self.below(16) {
            0 => compare.result = 1 + i32::from(self.below(3)),
            1 => compare.key = "b".into(),
            2 => compare.range_end = "c".into(),
            3 => get.key = "b".into(),
            4 => get.range_end = "c".into(),
            5 => get.revision = (now - 1).max(1),
            6 => get.limit = 1,
            7 => get.keys_only = true,
            8 => get.count_only = true,
            9 => get.min_mod_revision = now,
            10 => (put.value, put.ignore_value, put.lease) = (Bytes::new(), true, 0),
            11 => (put.ignore_lease, put.lease) = (true, 0),
            _ => {}
        }
        let list = |operation| vec![RequestOp { request: Some(operation) }];
        let failure = if self.once_in(4) { Vec::new() } else { list(Operation::Range(get)) };
        TxnRequest { compare: vec![compare], success: list(Operation::Put(put)), failure }
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn swaps_match_etcd() {
    let mut left = 0..REQUESTS;
    let next = |Workload { generator, revision, .. }: &mut Workload| {
        generator.fault = Fault::NoLease;
        let (key, range_end) = (Bytes::from("a"), Bytes::from("c"));
        left.next().map(|_| match generator.below(20) {
            0 => Call::Grant(3),
            1 => Call::Revoke(3),
            2 | 3 => Call::Delete(DeleteRangeRequest { key, range_end, prev_kv: true }),
            4 => Call::Range(RangeRequest { key, range_end, ..RangeRequest::default() }),
            _ => Call::Txn(generator.swap(*revision)),
        })
    };
    match run(1, next).await {
        Outcome::Equal { compared } => assert_eq!(compared, REQUESTS),
        Outcome::Different(report) | Outcome::Unavailable(report) => panic!("{report}"),
    }
}
