//! Tests of the keys that lists and empty maps become.

use super::*;

#[test]
fn each_item_gets_a_key_in_every_format() {
    let pairs = ["grid/0/0=1", "grid/1/0=2", "servers/0/url=a", "servers/1/url=b"];
    for (name, text) in [
        ("a.yml", "none: []\ngrid: [[1], [2]]\nservers:\n- url: a\n- url: b"),
        ("a.json", r#"{"none":[],"grid":[[1],[2]],"servers":[{"url":"a"},{"url":"b"},]}"#),
        ("a.toml", "none = []\ngrid = [[1], [2]]\n[[servers]]\nurl = 'a'\n[[servers]]\nurl = 'b'"),
    ] {
        check(&format!("{name} --lists keys"), text, &pairs, &[]);
        let values = ["none=[]", "grid=[[1],[2]]", r#"servers=[{"url":"a"},{"url":"b"}]"#];
        check(name, text, &[], &["error line 1…\"none\"…--lists keys"]);
        check(&format!("{name} --lists json"), text, &values, &[]);
        check(&format!("{name} --json-values"), text.replace(",]", "]"), &values, &[]);
    }
}

#[test]
fn map_without_keys_is_never_silent() {
    for (name, text) in [
        ("a.yml", "tls: {}"),
        ("a.yml", "tls: {domains: []}"),
        ("a.yml --nulls skip", "tls: {options: ~}"),
        ("a.json", r#"{"tls":{}}"#),
        ("a.toml", "[tls]"),
    ] {
        check(&format!("{name} --lists keys"), text, &[], &["invalid line 1…\"tls\"…write `true`"]);
    }
    check("a.yml --lists json", "tls: {}", &["tls={}"], &[]);
    check("a.yml", "tls: {}", &[], &["error…empty map \"tls\"…--lists keys"]);
    check("a.yml --nulls skip", "tls: {options: ~}", &[], &[]);
    check("a.yml --lists keys", "tls: '{}'", &["tls={}"], &[]);
}

#[test]
fn export_of_json_lists_is_not_split_silently() {
    let export = |line: &str| format!("{}\n{line}", to_yaml::FIRST_LINE);
    for (line, pair) in [("tls: '{}'", "tls={}"), ("a: '[\"web\"]'", "a=[\"web\"]")] {
        check("a.yml --lists keys", export(line), &[pair], &["warning line 2…remove its quotes"]);
        check("a.yml", export(line), &[pair], &[]);
    }
    check("a.yml --lists keys", export("a: [\"web\"]"), &["a/0=web"], &[]);
    check("a.yml --lists keys", export("a: '[::1]'\nb: 1"), &["a=[::1]", "b=1"], &[]);
}

#[test]
fn items_are_checked_like_fields() {
    check("a.yml --lists keys", "a: [x]\na/0: y", &[], &["already defined"]);
    check("a.yml --lists keys", "a: [x, ~]", &[], &["\"a/1\" is null"]);
    check("a.json --lists keys", format!("{{\"a\":{}", "[".repeat(9999)), &[], &["deeper than 64"]);
}
