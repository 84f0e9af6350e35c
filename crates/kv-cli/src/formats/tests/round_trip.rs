//! Exported YAML must read back as the same keys.

use std::collections::BTreeMap;

use proptest::{collection, sample};
use yaml_rust2::YamlLoader;

use super::*;
use crate::formats::to_yaml::Tree;

/// Text that means something to YAML, or to the detection of formats.
fn text() -> impl Strategy<Value = String> {
    let pieces = "/¦/¦/¦a¦a¦0¦10¦\n¦\n¦ ¦\t¦\r¦\0¦'¦\"¦\\¦#¦: ¦:¦- ¦<<¦~¦null¦NO¦1.10¦{}¦[]¦---¦|¦é¦😀¦\u{85}¦\u{a0}¦\u{2028}¦\u{202e}¦\u{feff}¦key,value";
    collection::vec(sample::select(Vec::from_iter(pieces.split('¦'))), 0..5)
        .prop_map(|it| it.concat())
}

fn export(pairs: &BTreeMap<String, Vec<u8>>) -> String {
    let mut tree = Tree::default();
    for (key, value) in pairs {
        tree.insert(key.as_bytes(), value.clone().into()).unwrap();
    }
    tree.into_yaml()
}

#[track_caller]
fn assert_round_trip(pairs: &BTreeMap<String, Vec<u8>>) {
    let yaml = export(pairs);
    for arguments in ["-", "a.yaml --lists keys --nulls skip"] {
        let Outcome { entries, mut messages } = read_text(arguments, &yaml);
        if arguments.contains("--lists") {
            // A value such as `[]` gets a warning, which `layout` tests.
            messages.retain(|it| !it.contains("this export has a JSON list"));
        }
        let read = entries
            .into_iter()
            .map(|it| (String::from_utf8(it.key.into()).unwrap(), it.value.into()));
        assert_eq!((&read.collect(), messages), (pairs, vec![]), "{yaml}");
    }
}

#[test]
fn long_and_deep_keys_survive() {
    let keys = ["x".repeat(4096), "y".repeat(2000) + "/a", "a/".repeat(2048), "/".repeat(99)];
    assert_round_trip(&keys.into_iter().map(|key| (key, b"a\nb".to_vec())).collect());
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_keys_survive(
        mut pairs in collection::btree_map(text(), prop_oneof![9 => text().prop_map(Vec::from), 1 => any::<Vec<u8>>()], 0..20)
    ) {
        pairs.remove("");
        assert_round_trip(&pairs);
    }

    #[test]
    fn loader_that_resolves_types_reads_the_same_value(value in text()) {
        let yaml = export(&BTreeMap::from([("a/b".to_owned(), value.clone().into())]));
        let read = &YamlLoader::load_from_str(&yaml).unwrap()[0]["a"]["b"];
        let read = read.as_str().map(str::to_owned).or_else(|| Some(read.as_i64()?.to_string()));
        prop_assert_eq!(read, Some(value));
    }
}
