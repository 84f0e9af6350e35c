//! Tests of configuration files: YAML, JSON maps, TOML, `.env` and `.properties`.

use super::*;

/// Returns a file name for JSON, YAML or `NAME=value` lines.
fn name_for(text: &str) -> &'static str {
    match text.as_bytes() {
        [b'{', ..] => "a.json",
        [_, b'=', ..] => ".env",
        _ => "a.yaml",
    }
}

#[test]
fn yaml_and_json_give_the_same_keys() {
    let yaml = "# app\ndb:\n  url: http://a/*b*/\n  pool: {size: 1.10, on: true}\nhosts:\n  - 'a \"b'\n  - port: 1e3\nno: {}\ndir/: {a: []}\n";
    let json = r#"// app
    {"db": {"url": "http://a/*b*/", /* "x": 1, **/ "pool": {"size": 1.10/**/, "on": true,},},
     "hosts": ["a \"b", // ] "
        {"port": 1e3}, ], "no": { }, "dir/": {"a": []}, // last
    } // end"#;
    let pairs = [
        "db/url=http://a/*b*/",
        "db/pool/size=1.10",
        "db/pool/on=true",
        r#"hosts=["a \"b",{"port":1e3}]"#,
        "no={}",
        "dir/a=[]",
    ];
    for (name, text) in [("a.yml", yaml), ("- --format yaml", yaml), ("a.jsonc", json), ("-", json)]
    {
        let name = &format!("{name} --lists json");
        for ending in ["\n", "\r\n", "\r"] {
            check(name, text.replace('\n', ending), &pairs, &[]);
        }
        check(name, utf16(&format!("\u{feff}{text}"), u16::to_le_bytes), &pairs, &[]);
    }
}

#[test]
fn json_map_is_imported_whole_or_not_at_all() {
    check("-", r#"{"a/b":"1","c":"\u00e9"}"#, &["a/b=1", "c=é"], &[]);
    check("-", "\u{feff}{\r\n  \"a\": \"1\",\r\n  \"b\": \"\"\r\n}\r\n", &["a=1", "b="], &[]);
    check("-", "{}\n", &[], &[]);
    let broken = "{\"a\":\"1\",/*\n*/\"b\":{\"c\":01}}";
    check("-", broken, &[], &["invalid line 2: the value of \"b/c\" is not JSON"]);
    check("- --skip-bad", broken, &["a=1"], &["invalid line 2"]);
    for rest in ["{}", "/* open", ","] {
        check("- --format json-map", format!("{{\"a\":1}} {rest}"), &[], &["text follows the map"]);
    }
    let text = r#"{"a":{"b":10},/* c */"d":[1,2]}"#;
    (1..text.len()).for_each(|end| check("-", &text[..end], &[], &["JSON"]));
}

#[test]
fn json_values_keeps_each_top_level_value_whole() {
    check("- --json-values", r#"{"a":{"n": 1.10},"b":null}"#, &[r#"a={"n": 1.10}"#, "b=null"], &[]);
    check("a.yaml --json-values", "a:\n  n: 1.10\nb: ~", &[r#"a={"n":1.10}"#, "b=null"], &[]);
}

#[test]
fn value_in_json_may_not_repeat_a_name() {
    check("- --json-values", r#"{"key":"a","value":{"x":1,"x":2}}"#, &[], &["given twice"]);
    check("- --json-values", r#"{"a":{"x":1,"x":2}}"#, &[], &["a name twice"]);
    check("- --lists json", r#"{"a":[{"x":1,"x":2}]}"#, &[], &["a name twice"]);
}

#[test]
fn configuration_is_not_mistaken_for_an_export() {
    check("-", r#"{"header":{"title":"a"}}"#, &["header/title=a"], &[]);
    check(
        "- --lists json",
        "{\"tags\": [\n  {\"key\": \"a\"}\n]}",
        &[r#"tags=[{"key":"a"}]"#],
        &[],
    );
    check("a.yml", "a: id,key,value\n", &["a=id,key,value"], &[]);
    check(".env", "A=id,key,value\n", &["A=id,key,value"], &[]);
    check("-", r#"{"name":"a","value":"1"}"#, &[], &["missing \"key\"…--format json-map"]);
    check("-", r#"{"key":"a","port":1}"#, &[], &["missing \"value\"…--format json-map"]);
    check("- --format json-map", r#"{"key":"a","value":"1"}"#, &["key=a", "value=1"], &[]);
}

#[test]
fn exports_are_not_mistaken_for_configuration() {
    check("-", "{\"k\":\"a\"}\n{\"k\":\"b\"}", &[], &["missing \"key\"", "missing \"key\""]);
    check("t.csv", "Report: March\nkey,value\na,1\n", &["a=1"], &["precedes the header"]);
    check("- --skip-bad", "log: a\n{\"key\":\"a\",\"value\":\"1\"}", &["a=1"], &["invalid line 1"]);
    check(".env.json", r#"{"a":"1"}"#, &["a=1"], &[]);
    check("-", "// keys\n[{\"key\":\"a\",\"value\":\"1\"},]", &["a=1"], &[]);
}

#[test]
fn yaml_values_are_stored_as_written() {
    let text = "# settings\r\n---\r\na/b: no\r\nc: 1.10\r\nd: 'null'\r\ne: !!str\r\nf: |\r\n  x\r\n  y\r\n7: 007\r\n";
    check("x.yaml", text, &["a/b=no", "c=1.10", "d=null", "e=", "f=x\ny\n", "7=007"], &[]);
    let list = r#"on=["NO","007","22:22",1.10,"1",true,null]"#;
    check("a.yaml --lists json", "on: [NO, 007, 22:22, 1.10, '1', true, ~]", &[list], &[]);
    check(
        "a.yaml --lists json",
        "on: [False, TRUE, 'False']",
        &[r#"on=[false,true,"False"]"#],
        &[],
    );
    check("x.yml", "<<: a\n!!int 1: b\n~: c", &["<<=a", "1=b", "~=c"], &[]);
    for (value, problem) in [
        ("!!binary a", "is not base64"),
        ("!int 1", "has a tag"),
        ("!vault 'a'", "has a tag…all of it in quotes"),
        ("[!vault {a: 1}]", "has a tag"),
        ("~", "is null"),
        ("#fff", "is missing"),
    ] {
        let (text, message) = (format!("a: 1\nb: {value}\nd: 2"), format!("line 2…{problem}"));
        check("x.yml --lists json", &text, &[], &[&message]);
        check("x.yml --lists json --skip-bad", &text, &["a=1", "d=2"], &[&message]);
    }
    check("x.yml", "a: 1\nb: 'open", &[], &["not YAML"]);
    check("x.yml", "a: {{ name }}", &[], &["render the template"]);
    check("x.yml", "- a", &[], &["expected `key: value` pairs"]);
    check("x.yml", "a: 1\n\0b: 2", &[], &["not UTF-8 text"]);
}

#[test]
fn damage_from_pasting_is_named() {
    check("-", "```json\n{}\n```", &[], &["code fence"]);
    check("x.yml", "a:\n\tb: 1\n\tc: 2\n", &[], &["instead of tabs"]);
    check("x.yml", "a:\n  b:\u{a0}1\n  c: 2\n", &[], &["no-break spaces"]);
}

#[test]
fn nulls_need_a_decision() {
    for text in ["a:\n  b: null\nc: 1", "a:\n  b:\nc: 1", r#"{"a":{"b":null},"c":1}"#] {
        let name = name_for(text);
        check(name, text, &[], &["\"a/b\"…--nulls"]);
        check(&format!("{name} --nulls empty"), text, &["a/b=", "c=1"], &[]);
        check(&format!("{name} --nulls skip --lists json"), text, &["c=1"], &[]);
    }
}

#[test]
fn no_file_may_repeat_a_key() {
    for text in [
        "a: 1\na: 2",
        "{\"a\":\"1\",\n\"a\":\"2\"}",
        "a=1\na=2",
        "a/b: 1\na: {b: 2}",
        "a: {b: 1}\na/b: 2",
        "a: {b: 1}\na: {c: 2}",
        "a: {b: 1}\na: 2",
        "a: [{b: 1,\n  b: 2}]",
        "{\"a\":{\"b\":1,\n\"b\":2}}",
    ] {
        check(name_for(text), text, &[], &["is already defined on line 1"]);
    }
}

#[test]
fn own_fields_and_earlier_maps_win_a_merge() {
    let anchors = "a: &a {x: &one 1, y: {p: 1}}\nb: &b {<<: *a, x: 2}\n";
    for (text, pairs) in [
        ("c: {*one : *one}", &["c/1=1"][..]),
        ("c: {x: 3, <<: *b}", &["c/x=3", "c/y/p=1"]),
        ("c: {<<: [*b, *a]}", &["c/x=2", "c/y/p=1"]),
        ("c: {<<: *a, y: {q: 2}}", &["c/y/q=2", "c/x=1"]),
        ("c: {'<<': {x: 1}}", &["c/<</x=1"]),
        ("<<: [*b, *a]\ny: 3", &["y=3", "x=2"]),
    ] {
        let pairs = [&["a/x=1", "a/y/p=1", "b/x=2", "b/y/p=1"], pairs].concat();
        check("a.yaml", format!("{anchors}{text}"), &pairs, &[]);
    }
    for (text, message) in [
        ("c: {<<: *a, <<: *b}", "two merge keys"),
        ("c: {<<: [1]}", "only maps"),
        ("c: &c {<<: *c}", "contains it"),
        ("c: *later\nd: &later 1", "unknown anchor"),
    ] {
        check("a.yaml", format!("{anchors}{text}"), &[], &[&format!("line 3…{message}")]);
    }
}

#[test]
fn expansion_and_nesting_are_bounded() {
    let chain = |first: &str, next: &str| {
        let link = |n| format!("  a{n}: &a{n} {}\n", next.replace('*', &format!("*a{}", n - 1)));
        format!("all:\n  a0: &a0 {first}\n{}", (1..100).map(link).collect::<String>())
    };
    let long = "x".repeat(10_000);
    for (first, next) in [("[]", "[*, *]"), ("{a: 1}", "{<<: [*, *]}"), (&long, "[*, *]")] {
        check("a.yaml", chain(first, next), &[], &["aliases expanded"]);
    }
    for text in [chain("1", "[*]"), "{\"a\":".repeat(9999), format!("a:\n{}", "- ".repeat(99))] {
        check(name_for(&text), &text, &[], &["deeper than 64"]);
    }
    check("-", format!("{{\"{long}\":{{}}}}"), &[], &["longer than 4096"]);
}

#[test]
fn env_values_are_stored_as_written() {
    for (line, value) in [
        ("export B = a b  # note", "a b"),
        ("B=", ""),
        ("B= # note", ""),
        ("B=#a#b==", "#a#b=="),
        (r"B=C:\new", r"C:\new"),
        (r#"B={"a":"b,c"}"#, r#"{"a":"b,c"}"#),
        (r"B=' $2y$x\n #' # it's", r" $2y$x\n #"),
        (r#"B="a #\n\"\\\$""#, "a #\n\"\\$"),
        ("B=\"a\r\n\r\n# b\r\nC=1\"", "a\n\n# b\nC=1"),
    ] {
        for name in [".env", ".env.production", "app.env", "- --format env"] {
            let text = format!("\u{feff}# a, b\r\nA=007\r\n{line}\r\nexported=1");
            check(name, text, &["A=007", &format!("B={value}"), "exported=1"], &[]);
        }
    }
    check(
        ".env",
        "A=${HOME}\nB=\"a$b\"",
        &["A=${HOME}", "B=a$b"],
        &["not expanded", "not expanded"],
    );
}

#[test]
fn text_without_a_telling_name_needs_a_format() {
    for text in ["a: 1", "A=1", "key,value\na,1", "[db]\na = 1"] {
        check("-", text, &[], &["error: this is not JSON…pass --format"]);
        check("a.txt", text, &[], &["error: this is not JSON…pass --format"]);
    }
}

#[test]
fn other_text_is_not_taken_for_configuration() {
    for (name, text) in
        [("a.json", "404: Not Found"), ("a.jsonc", "YTogMQo="), ("a.txt", "cn=a\t1\ncn=b\t2")]
    {
        let outcome = read_text(name, text);
        assert!(outcome.pairs().is_empty() && !outcome.messages.is_empty(), "{text}: {outcome:?}");
    }
}

#[test]
fn an_empty_header_is_not_etcds() {
    let outcome = read_text("a.json --lists json", r#"{"header":{},"title":"x"}"#);
    assert!(outcome.pairs().contains(&"title=x".to_owned()), "{outcome:?}");
}

#[test]
fn env_values_may_resemble_assignments() {
    let text = "A=host=db user=app\nexport B='1 C=2'\nexport D=1 # or D=2\n";
    check(".env", text, &["A=host=db user=app", "B=1 C=2", "D=1"], &[]);
}

#[test]
fn env_errors_name_the_cause_but_not_the_value() {
    for (line, message) in [
        ("B=`secret # b`", "backtick…single quotes"),
        ("export B=secret C=2", "another assignment…one assignment per line"),
        ("secret", "expected NAME=value"),
        ("B=\"secret\nC=1", "no closing quote"),
        (r##"B="secret"#s""##, "continues after its closing quote"),
        ("B='secret's'", "continues after its closing quote"),
        (r#"B="C:\new\secret""#, "backslash…single quotes"),
    ] {
        let text = format!("A=1\n{line}\n");
        check(".env", &text, &[], &[&format!("line 2…{message}")]);
        assert!(!read_text(".env", text).messages[0].contains("secret"), "{line}");
    }
}

#[test]
fn profiles_are_not_merged() {
    check(
        "a.yaml",
        "a: 1\n---\nspring.config.activate.on-profile: test\nb: 2",
        &[],
        &["line 3: the file has several documents…later files override"],
    );
    check("a.properties", "a=1\n#---\nb=2", &[], &["error line 2…several documents"]);
    check("a.yaml", "---\n# license\n---\na: 1\n---\n", &["a=1"], &[]);
    check("a.properties", "a=1\n# ---\n#-----\nb=2", &["a=1", "b=2"], &[]);
}

#[test]
fn standard_tags_are_resolved() {
    for (value, stored) in [
        ("!!binary |\n  aGVs\n  bG8=", "hello"),
        ("!!timestamp 2001-12-14", "2001-12-14"),
        ("!<tag:yaml.org,2002:int> '7'", "7"),
        (
            "[!!int '1', !!float 1.10, !!bool 'true', !!null '', !!str 1]",
            r#"[1,1.10,true,null,"1"]"#,
        ),
        ("!!set {x, y}", r#"["x","y"]"#),
        ("!!omap [y: 1, x: 2]", r#"[{"y":1},{"x":2}]"#),
    ] {
        check("a.yml --lists json", format!("a: {value}"), &[&format!("a={stored}")], &[]);
    }
    check("a.yml", "a: !!null", &[], &["is null"]);
    check("a.yml", "a: !!set {x: 1}", &[], &["has a tag"]);
}

#[test]
fn invalid_yaml_that_0_6_0_accepted_still_works() {
    check(
        "a.yml --lists json",
        "# itâ\u{80}\u{99}s\na: [>=1.0]\nb: \x1b",
        &[r#"a=[">=1.0"]"#, "b=\x1b"],
        &[],
    );
}

#[test]
fn brackets_may_close_under_their_key() {
    let text = "a:\n  b: [\n    \"x\",\n    'y'\n  ]\n  c: {\n    \"d\": \"z\"\n  }\n";
    check("a.yaml --lists json", text, &[r#"a/b=["x","y"]"#, "a/c/d=z"], &[]);
}

#[test]
fn toml_values_become_ordinary_text() {
    let text = "z = 'id,key,value'\n[db]\nport = +5_432\nv = 1.10\nmode = 0o750\n\"a.b\".at = 1979-05-27 07:32:00\ns = \"\"\"\nx\n\\u00e9\"\"\"\n";
    let pairs = [
        "z=id,key,value",
        "db/port=5432",
        "db/v=1.10",
        "db/mode=488",
        "db/a.b/at=1979-05-27 07:32:00",
        "db/s=x\né",
    ];
    for name in ["a.toml", "- --format toml"] {
        check(name, text.replace('\n', "\r\n"), &pairs, &[]);
        check(name, utf16(&format!("\u{feff}{text}"), u16::to_le_bytes), &pairs, &[]);
    }
    check("a.toml", "a = 1\na = 2", &[], &["line 2: not TOML"]);
    assert!(!read_text("a.toml", "a = secret").messages[0].contains("secret"));
    check("a.toml", format!("{}a = 1", "a.".repeat(70)), &[], &["deeper than 64"]);
    let large = read_from("a.toml", Cursor::new(vec![b'#'; (8 << 20) + 1]));
    assert!(large.messages[0].contains("at most 8"), "{large:?}");
}

#[test]
fn properties_are_read_as_java_reads_them() {
    let text = "# C:\\users\n\ta.b : x # y\nc\\ d \\\n  = \\u00e9\\\n  é\\\"\nflag\nurl=${a.b}\\";
    let pairs = ["a.b=x # y", "c d=éé\"", "flag=", "url=${a.b}"];
    for ending in ["\n", "\r\n", "\r"] {
        check("a.properties", text.replace('\n', ending), &pairs, &[]);
    }
    check("a.properties", "# id, key, value\na=b,c,d", &["a=b,c,d"], &[]);
    check("a.properties", b"a=1\nb=\xe9", &["a=1", "b=é"], &["line 2…ISO 8859-1"]);
    check("a.properties", "a=1\nb=C:\\users", &[], &["invalid line 2"]);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn strings_survive_in_maps_and_lists(text in r#"[a/*,\]}"\\\n #é]{0,12}"#) {
        let file = serde_json::json!({"a": {"b": text, "c": [text, text]}});
        let expected = [format!("a/b={text}"), format!("a/c={}", file["a"]["c"])];
        for name in ["a.json --lists json", "a.yaml --lists json"] {
            prop_assert_eq!(&read_text(name, format!("{file:#}")).pairs(), &expected);
        }
    }
}
