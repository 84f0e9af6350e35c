//! Tests of the translation, by what the parser finally returns.

use crate::args::{Cli, parse};

fn parsed(line: &str) -> Result<Cli, String> {
    let words = shlex::split(&format!("kvctl {line}")).unwrap();
    parse(words.into_iter().map(Into::into).collect()).map_err(|error| error.to_string())
}

#[test]
fn accepts_spellings_with_the_same_meaning() {
    let meaning = |line| {
        let cli = parsed(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        format!("{:?} {:?}", cli.global, cli.command)
    };
    for (theirs, ours) in [
        ("--cacert a --cert=b get k --key c", "get k --tls-ca a --tls-cert b --tls-key c"),
        ("--timeout 9s get k --command-timeout 1s", "get k --timeout 1s"),
        ("-wjson get k", "get k -o json"),
        ("get k --write-out=simple --rev 0 --prefix=false --print-value-only", "get k"),
        ("get --stale k --rev 3", "get k --at 3 --stale"),
        ("get k --consistency s", "get k --stale"),
        ("get --prefix '' --limit 0 --stream", "range --prefix ''"),
        ("get --prefix -o json -- -p", "range --prefix=-p -o json"),
        ("get p --prefix --order DESCEND --sort-by key", "range --prefix p --reverse"),
        ("get p --prefix --count-only --limit 1 -w fields", "range --prefix p --count"),
        ("get a --from-key --limit 2", "range --from a --limit 2"),
        ("get a c --keys-only", "range --from a --to c --keys-only"),
        ("put k -5 --prev-kv --lease 1f", "put k -5 --prev --lease 31"),
        ("put k --prev-kv -- --cacert", "put --prev k -- --cacert"),
        ("rm p --prefix --yes", "del --prefix p --yes"),
        ("del p --prefix=true", "del --prefix p"),
        ("del p --prefix=false", "del p"),
        ("watch p --prefix --rev 3 --prev-kv", "watch --prefix p --since 3 --prev"),
        ("watch k --rev 0", "watch k"),
        ("compaction 5", "compact 5"),
        ("lease grant 60", "lease grant 60s"),
        ("lease revoke 0x10", "lease revoke 16"),
        ("lease keep-alive --once 000000000000001f", "lease keepalive 31"),
        ("lease attach ff ff", "lease attach 255 ff"),
        ("lock --etcd n --ttl 5 -- ls -w", "lock --etcd n --ttl 5s -- ls -w"),
        ("member list -w table", "members list -o table"),
        ("member promote --wait 1s 3", "members promote 3 --wait 1s"),
        ("move-leader 2", "transfer-leader 2"),
        ("endpoint status --cluster", "status"),
        ("defrag --cluster", "defrag"),
        ("user delete u", "user remove u"),
        ("user grant-role u r", "user grant u r"),
        ("user revoke-role u r", "user revoke u r"),
        ("user passwd u --interactive=false", "user passwd u"),
        ("role delete r", "role remove r"),
        ("completion zsh", "completions zsh"),
        ("snapshot restore f --key k --cacert a", "snapshot restore f --key k --tls-ca a"),
        ("--user a limit rm --user b -w table", "--user a limit rm --user b -o table"),
    ] {
        assert_eq!(meaning(theirs), meaning(ours), "{theirs}");
    }
}

#[test]
fn explains_spellings_with_another_meaning() {
    for (line, tip) in [
        ("get a c --rev 3", "range --from"),
        ("get p --prefix --sort-by MODIFY", "key order"),
        ("get k -w protobuf", "-o table"),
        ("get k --password p", "--user"),
        ("del a c", "kvctl txn"),
        ("del a --from-key", "kvctl txn"),
        ("put k --ignore-value --lease 1f", "lease attach"),
        ("put k v --lease 7d", "--ttl 7d"),
        ("user add a:b --interactive=false", "asks for the password"),
        ("put k v --ignore-lease", "--keep-lease"),
        ("watch k -- echo", "--exec"),
        ("lease keep-alive 1f", "once"),
        ("lease keep-alive --once 0000000000000010", "0x0000000000000010"),
        ("lock n echo hi", "--etcd"),
        ("lock n --ttl 5", "--etcd"),
        ("member remove 10", "decimal"),
        ("member remove a", "decimal"),
        ("move-leader 8e9e05c52164694d", "decimal"),
        ("role grant-permission r read k", "--exact"),
        ("snapshot restore f --cert c --key k", "--tls-key"),
        ("snapshot status f", "snapshot verify"),
        ("user get u", "user list"),
    ] {
        let error = parsed(line).unwrap_err();
        assert!(error.split_once("tip: ").is_some_and(|it| it.1.contains(tip)), "{line}: {error}");
    }
}

#[test]
fn never_guesses_a_missing_or_surplus_argument() {
    for line in [
        "del --prefix",
        "del --prefix --yes --cacert a",
        "del a b --prefix",
        "del a --prefix=b --cacert a",
        "get --prefix",
        "get a b --prefix",
        "get a --prefix --from-key",
        "get --keys-only",
        "put k --typo --cacert a",
        "put k v --typo --cacert a",
        "revert --to 3 --prefix --dry-run --cacert a",
    ] {
        assert!(parsed(line).is_err(), "{line}");
    }
}

#[test]
fn harmful_lookalikes_are_refused() {
    for (line, tip) in [
        ("put k --ignore-value", "put KEY -- --ignore-value"),
        ("user add a:b", "user add -- NAME"),
        ("lease revoke 0000000000000010", "0x0000000000000010"),
        ("put k v --lease 0000000000000010", "0x0000000000000010"),
    ] {
        let refusal = parsed(line).unwrap_err();
        assert!(refusal.contains(tip), "{refusal}");
    }
    for line in [
        "put k -- --ignore-value",
        "put k --other",
        "user add -- a:b",
        "user add a:b --generate",
        "user add a",
    ] {
        assert!(parsed(line).is_ok(), "{line}");
    }
}
