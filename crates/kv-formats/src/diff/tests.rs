//! Tests of whole comparisons, as a terminal shows them.

use super::*;

fn diff(old: impl AsRef<[u8]>, new: impl AsRef<[u8]>) -> Vec<String> {
    let rows = compare(Some(old.as_ref()), Some(new.as_ref()), Secrets::Masked);
    rows.iter().map(Row::to_string).collect()
}

#[test]
fn json_is_compared_by_field() {
    let old = r#"{"a":{"b.c":1,"same":0},"list":[1,2,3],"gone":{},"type":[true]}"#;
    let new = r#"{ "list": [0,1,2,3], "a": {"same":0, "b.c":"1"}, "type": null, "new": [] }"#;
    let expected = [
        r#"- a["b.c"]: 1"#,
        r#"+ a["b.c"]: "1""#,
        "+ list[0]: 0",
        "- gone: {}",
        "- type[0]: true",
        "+ type: null",
        "+ new: []",
    ];
    assert_eq!(diff(old, new), expected);
}

#[test]
fn json_is_compared_as_written() {
    for (old, new) in
        [("18446744073709551616", "18446744073709551617"), ("1.0", "1.00"), ("1e999", "2e999")]
    {
        assert_eq!(
            diff(format!("[{old}]"), format!("[{new}]")),
            [format!("- [0]: {old}"), format!("+ [0]: {new}")]
        );
    }
    assert_eq!(diff(r#"{"a":1}"#, r#"{"a":1,"a":1}"#), ["+ a#2: 1"]);
    assert_eq!(diff(r#"["/"]"#, r#"["\/"]"#), [r#"- [0]: "/""#, r#"+ [0]: "\\/""#]);
    let reordered = diff(r#"{"a":1,"b":2}"#, r#"{"b":2,"a":1}"#);
    assert!(reordered[0].contains("order or formatting"), "{reordered:?}");
    assert_eq!(reordered[1..], [r#"- {"a":1,"b":2}"#, r#"+ {"b":2,"a":1}"#]);
}

#[test]
fn text_is_compared_by_line() {
    let expected =
        ["  line 2: b", "  line 3: c", "- line 4: d", "+ line 4: D", "  line 5: e", "+ line 6: f"];
    assert_eq!(diff("a\nb\nc\nd\ne\n", "a\nb\nc\nD\ne\nf\n"), expected);
    assert_eq!(
        diff(r#"{"f":"a\nb\nc"}"#, r#"{"f":"a\nB\nc"}"#)[1..3],
        ["- f, line 2: b", "+ f, line 2: B"]
    );
}

#[test]
fn invisible_differences_are_spelled_out() {
    assert_eq!(diff("a", "a "), ["- a", r"+ a\x20"]);
    assert_eq!(
        diff("a\nb", "a\r\nb\n"),
        ["- line 1: a", r"+ line 1: a\r", "- line 2: b", r"+ line 2: b\n"]
    );
    assert_eq!(diff("caf\u{e9}", "cafe\u{301}")[2], "  (U+00E9 becomes U+0065 U+0301)");
    assert_eq!(diff(b"\0\xfe", b"\0\xff"), [r"- byte 1: \x00\xfe", r"+ byte 1: \x00\xff"]);
    assert_eq!(escape(" a b\u{a0} ".as_bytes()), r"\x20a b\xc2\xa0\x20");
}

#[test]
fn different_values_never_look_the_same() {
    let long = "é".repeat(301);
    let pieces: [&[u8]; 11] = [
        b"",
        b" ",
        b"\n",
        b"\r",
        b"\\n",
        b"\x1b",
        b"\xc3",
        b"\xa9",
        b"[]",
        b"[1]",
        long.as_bytes(),
    ];
    let values = Vec::from_iter(pieces.iter().flat_map(|a| pieces.map(|b| [*a, b].concat())));
    for (old, new) in values.iter().flat_map(|old| values.iter().map(move |new| (old, new))) {
        let rows = diff(old, new);
        let side = |sign: char| Vec::from_iter(rows.iter().filter_map(|it| it.strip_prefix(sign)));
        assert_eq!(side('-') == side('+'), old == new, "{old:?} {new:?} {rows:?}");
        assert!(!rows.concat().contains(char::is_control), "{rows:?}");
    }
}

#[test]
fn large_values_have_short_differences() {
    let list = format!("[{}", "1,".repeat(1 << 19));
    let deep = ("[".repeat(1 << 19), "]".repeat(1 << 19));
    let (line, lines) = ("x".repeat(1 << 20), "\n".repeat(1 << 20));
    for (start, end) in [(&line, ""), (&lines, ""), (&list, "]"), (&deep.0, &*deep.1)] {
        let rows = diff(format!("{start}777{end}"), format!("{start}888{end}"));
        assert!(
            rows[0].contains("777") && rows[1].contains("888") && rows.concat().len() < 300,
            "{rows:?}"
        );
    }
    let rows = diff("a\n".repeat(10_000), "b\n".repeat(10_000));
    assert_eq!(rows[1_000..], ["  (9500 more changes not shown)"]);
    let [a, b] = ["a", "b"].map(|middle| diff("", format!("{line}{middle}{line}")));
    assert_ne!(a, b);
}

#[test]
fn managed_fields_are_folded_unless_nothing_else_differs() {
    let object = |time: u8, spec: u8| {
        format!(r#"{{"metadata":{{"managedFields":[{time}]}},"spec":{spec}}}"#)
    };
    assert_eq!(
        diff(object(1, 1), object(2, 2)),
        ["- spec: 1", "+ spec: 2", "  (metadata.managedFields differs too)"]
    );
    assert_eq!(diff(object(1, 1), object(2, 1))[1], "+ metadata.managedFields[0]: 2");
}

#[test]
fn secrets_stay_masked_whatever_they_are_compared_with() {
    let old = r#"{"kind":"Secret","apiVersion":"v1","metadata":{"annotations":{"a":"hunter1"}},"data":{"key":"hunter1"}}"#;
    let changed = old.replace("hunter1", "hunter2");
    let rows = diff(old, &changed);
    assert!(
        rows.len() == 4 && rows.contains(&"+ data.key: new secret (7 bytes, masked)".to_owned()),
        "{rows:?}"
    );
    let (padded, indented) = (format!("{old} "), format!(" {changed}"));
    for other in [&*changed, &*padded, &*indented, &old[..old.len() - 1], "text", ""]
        .map(Some)
        .into_iter()
        .chain([None])
    {
        let (secret, other) = (Some(old.as_bytes()), other.map(str::as_bytes));
        for (old, new) in [(secret, other), (other, secret)] {
            let [masked, shown] =
                [Secrets::Masked, Secrets::Shown].map(|it| format!("{:?}", compare(old, new, it)));
            assert!(masked.contains("masked") && !masked.contains("hunter"), "{masked}");
            assert!(shown.contains("hunter"), "{shown}");
        }
    }
}
