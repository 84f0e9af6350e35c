//! The leases that writes create, against a scan of the keys.

#![expect(clippy::wildcard_enum_match_arm, reason = "any other operation will do")]

use kv_types::ttl::Ttls;

use super::{
    limits::{at_newest_level, contents, execute},
    log::{put, write},
    *,
};
use crate::command::{Annex, with_annex};

#[test]
fn annex_keeps_its_encoding() {
    let plain = put("k");
    let encode = |annex| with_annex(&plain, &annex).strip_suffix(&plain[..]).unwrap().to_vec();
    let ttls = Annex::Ttls(Ttls(vec![("k".into(), 1_000)]));
    assert_eq!(encode(ttls), [9, 36, 6, 0, 0, 0, 0, 1, 1, b'k', 0xe8, 7]);
    assert_eq!(encode(Annex::Login(5)), [9, 36, 2, 0, 0, 0, 1, 5]);
}

#[test]
fn lease_exists_exactly_while_it_has_a_key() {
    let mut most = 0;
    for seed in 0..12 {
        let (mut generator, mut log) = (Generator::new(seed), at_newest_level());
        for step in 0..200 {
            let (key, leases) = (generator.key(), log.apply().lease_ids().unwrap().1);
            let lease = leases.get(step % leases.len().max(1)).copied().unwrap_or(LeaseId::NONE);
            let update = |lease| {
                let update = Update { key: key.clone(), lease, ..Update::default() };
                write(WriteOperation::Update(Growing(update)))
            };
            let ttls = |keys: Vec<Bytes>| {
                let ttl_ms = |key: &Bytes| 1_000 + key.len() as u64;
                let ttls = BTreeSet::from_iter(keys.iter().map(|key| (key.clone(), ttl_ms(key))));
                Annex::Ttls(Ttls(Vec::from_iter(ttls)))
            };
            let command = match generator.rng.below(12) {
                0..3 => with_annex(&update(LeaseId::NONE), &ttls(vec![key.clone()])),
                3..5 => {
                    let transaction = write(WriteOperation::Transaction(generator.transaction()));
                    with_annex(&transaction, &ttls((0..4).map(|_| generator.key()).collect()))
                }
                5 | 6 => update(lease),
                7 => write(WriteOperation::RevokeLease { lease }),
                8 => {
                    log = log.restart(step as u64 + 2);
                    continue;
                }
                _ => match generator.operation() {
                    WriteOperation::GrantLease { .. } | WriteOperation::GrantLeaseAs { .. } => {
                        continue;
                    }
                    operation => write(operation),
                },
            };
            let outcome = execute(&mut log, &command);
            let reader = log.apply();
            let used = BTreeSet::from_iter(contents(&reader).iter().map(|it| it.lease));
            let used = Vec::from_iter(used.into_iter().filter(|lease| *lease != LeaseId::NONE));
            assert_eq!(
                reader.lease_ids().unwrap().1,
                used,
                "seed {seed}, step {step}: {outcome:?}"
            );
            most = most.max(used.len());
        }
        // A node that applies the log in one run arrives at the same state.
        let mut other = log::Log::new();
        other.entries.clone_from(&log.entries);
        assert_eq!(other.apply().applied().state_hash, log.apply().applied().state_hash);
    }
    assert!(most > 3, "at most {most} leases at once");
}
