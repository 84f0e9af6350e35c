//! Tests of detection and parsing across the formats.

mod config;
mod layout;
mod round_trip;

use std::{
    assert_matches,
    io::{self, BufReader, Read as _},
};

use kv_types::LeaseId;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

/// The result of reading a file.
#[derive(Default, Debug)]
struct Outcome {
    entries: Vec<Entry>,
    /// Warnings, invalid entries and the final error, each with its place and hint.
    messages: Vec<String>,
}

impl Outcome {
    /// Formats the entries as `key=value`, with `*` after those that had a lease.
    fn pairs(&self) -> Vec<String> {
        let pair = |Entry { key, value, lease, .. }: &Entry| {
            let [key, value] = [key, value].map(|it| String::from_utf8_lossy(it));
            format!("{key}={value}{}", if *lease != LeaseId::NONE { "*" } else { "" })
        };
        self.entries.iter().map(pair).collect()
    }
}

/// Reads a file as `kvctl import ARGUMENTS` would.
fn read_from(arguments: &str, reader: impl BufRead + Send + 'static) -> Outcome {
    let arguments = Arguments::parse_from(["import"].into_iter().chain(arguments.split(' ')));
    let mut outcome = Outcome::default();
    let ended = read(Box::new(reader), &arguments.file, &arguments.options, &mut |item| {
        match item {
            Item::Entry(_, entry) => outcome.entries.push(entry),
            Item::Collection(..) | Item::LostAccess(..) => {}
            Item::Deletion(place, entry) => {
                outcome.messages.push(format!("deletion {place}: {entry:?}"))
            }
            Item::Invalid { place, reason, fix } => {
                outcome.messages.push(format!("invalid {place}: {reason}; {fix}"));
            }
            Item::Warning(_, place, text) => {
                outcome.messages.push(format!("warning {place}: {text}"))
            }
        }
        Ok(())
    });
    match ended {
        Ok(()) => {}
        Err(Stop::Unreadable { place, reason, hint }) => {
            let place = place.map(|place| format!(" {place}")).unwrap_or_default();
            outcome.messages.push(format!("error{place}: {reason}; {hint}"));
        }
        Err(other) => outcome.messages.push(format!("{other:?}")),
    }
    outcome
}

/// Reads `text` in tiny pieces, as a pipe may deliver it.
fn read_text(arguments: &str, text: impl AsRef<[u8]>) -> Outcome {
    read_from(arguments, BufReader::with_capacity(3, Cursor::new(text.as_ref().to_vec())))
}

/// Asserts the entries, and one message for each pattern, in which `…` matches any text.
#[track_caller]
fn check(arguments: &str, text: impl AsRef<[u8]>, pairs: &[&str], patterns: &[&str]) {
    let outcome = read_text(arguments, &text);
    let context = format!("{}: {outcome:?}", text.as_ref().escape_ascii());
    assert_eq!(outcome.pairs(), pairs, "{context}");
    assert_eq!(outcome.messages.len(), patterns.len(), "{context}");
    for (message, pattern) in outcome.messages.iter().zip(patterns) {
        let rest =
            pattern.split('…').try_fold(&message[..], |rest, part| Some(rest.split_once(part)?.1));
        assert!(rest.is_some(), "no {pattern:?} in {context}");
    }
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

#[test]
fn spreadsheet_variants_read_identically() {
    let plain = "key,value\nhosts,\"a,b;c\"\nsay,\"\"\"hé\"\" 🦀\"\nempty,\n";
    let semicolons = "key;value\r\nhosts;\"a,b;c\"\r\nsay;\"\"\"hé\"\" 🦀\"\r\nempty;\r\n";
    let texts = [
        plain.to_owned(),
        semicolons.to_owned(),
        plain.replace('\n', "\r"),
        plain.replace('\n', "\n\n,\n"),
        plain.replace('\n', ",,\n"),
        plain.replace("key,value", "\"Key\",\"VALUE\""),
        format!("\u{feff}sep=;\r\n{semicolons}"),
        format!("\n,\n{}", plain.trim_end()),
        "value\tkey\na,b;c\thosts\n\"\"\"hé\"\" 🦀\"\tsay\n\tempty\n".to_owned(),
    ];
    for text in texts {
        let marked = format!("\u{feff}{}", text.trim_start_matches('\u{feff}'));
        for bytes in [
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            marked.into_bytes(),
            text.into_bytes(),
        ] {
            check("t.csv", bytes, &["hosts=a,b;c", "say=\"hé\" 🦀", "empty="], &[]);
        }
    }
}

#[test]
fn csv_options_choose_the_layout() {
    check("t.csv", "a,1\n", &[], &["error: found no CSV header…\"value\"; name…--no-header"]);
    check("- --no-header", "a;1,5\nb;2\n", &["a=1,5", "b=2"], &[]);
    check("- --no-header", "a;1,5\n", &[], &["error…--delimiter"]);
    check("- --no-header --delimiter ;", "a;1,5\n", &["a=1,5"], &[]);
    check("- --key-column Name --value-column ip", "IP,name\n1,a\n", &["a=1"], &[]);
    check("t.csv", "key,value_base64,lease,version\na,MQ==,7,1\nb,,0,1\n", &["a=1*", "b="], &[]);
    check("t.csv", "key,value,Value\n", &[], &["error line 1…several columns"]);
    check("keys.CSV.zst", "a\n", &[], &["no CSV header"]);
    check("- --format csv", "", &[], &[]);
}

#[test]
fn csv_reports_what_it_leaves_out() {
    let titled = "[Settings], March\n\nkey;value\na;1\n";
    check(
        "t.csv",
        titled,
        &["a=1"],
        &["warning line 1: skipped the text that precedes the header"],
    );
    let extra = ",key,value,TTL\n,a,1,\n0,b,2,60\n1,c,3,60\n";
    let pairs = ["a=1", "b=2", "c=3"];
    check(
        "t.csv",
        extra,
        &["a=1"],
        &["warning line 3…--ignore 1", "error line 3…\"ttl\"…--ignore ttl"],
    );
    check("t.csv --ignore TTL --ignore 1", extra, &pairs, &[]);
    check("t.csv", "key, value\na, 1\n", &["a=1"], &["warning line 2…removed"]);
    check("t.csv", "key,value\na, 1\n", &["a= 1"], &["warning line 2…kept"]);
}

#[test]
fn invalid_csv_rows_name_their_line() {
    for (row, pattern) in [
        (&b"b,1,2"[..], "expected 2 cells, found 3"),
        (b"total", "no cell for the value"),
        (b",1", "\"key\" is empty"),
        (b"b,\"1\"2", "quote is misplaced"),
        (b"b,caf\xe9", "not UTF-8…Windows-1252"),
        (b"Key,Value", "header is repeated"),
    ] {
        let text = [&b"key,value\r\n\r\na,\"1\r\n2\"\r\n"[..], row, b"\r\nc,3\r\n"].concat();
        check("t.csv", text, &["a=1\r\n2", "c=3"], &[&format!("invalid line 5…{pattern}")]);
    }
    check("t.csv", "key,value\na,\"1\nb,2\n", &[], &["error line 2…not closed"]);
    check("t.csv", "key,value\na,\"1", &[], &["invalid line 2…not closed"]);
    check("t.csv", "key, value\na, \"1\"\n", &[], &["invalid line 2…space precedes"]);
}

#[test]
fn json_lines_keep_working_whatever_the_name() {
    let line = r#"{"header":{},"key":"a","value":"1","version":3,"lease":0,"note":null}"#;
    check("keys.csv --ignore header", line, &["a=1"], &[]);
    check("- --skip-bad", format!("key,value\n{line}"), &["a=1"], &["invalid line 1", "header"]);
    check("-", r#"{"key_base64":"YQ==","value":"","lease":57}"#, &["a=*"], &[]);
    check("-", r#"{"key":"a","value":"","lease":"57"}"#, &["a=*"], &[]);
    let line = |key| format!("\n{{\"key\":\"{key}\",\"value\":\"1\",\"note\":5}}\n");
    check("-", line("a") + &line("b"), &["a=1", "b=1"], &["warning line 2…--ignore note"]);
}

#[test]
fn invalid_json_lines_have_a_reason() {
    for (line, pattern) in [
        (&br#"{"key":"a","value":5}"#[..], "must be a string, not a number…--json-values"),
        (br#"{"key":"a"}"#, "missing \"value\""),
        (br#"{"value":"a"}"#, "missing \"key\""),
        (br#"{"key":"","value":"a"}"#, "\"key\" is empty"),
        (br#"{"key":"a","key":"b","value":""}"#, "\"key\" is given twice"),
        (br#"{"key":"#, "not JSON"),
        (b"{\"key\":\"caf\xe9\"}", "not UTF-8"),
        (b"A 1", "not JSON…kvctl import --help"),
    ] {
        check("a.jsonl", line, &[], &[&format!("invalid line 1…{pattern}")]);
    }
}

#[test]
fn json_values_are_stored_as_written() {
    for value in ["1.10", "123456789012345678901234567890", "null", r#"{"z":"}\"", "a":[1]}"#] {
        let line = format!(r#"{{"value": {value} ,"key":"a"}}"#);
        check("- --json-values", line, &[&format!("a={value}")], &[]);
    }
}

#[test]
fn arrays_are_decoded_only_if_they_are_consuls() {
    let export = "[\n\t{\n\t\t\"key\": \"app/\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"\"\n\t},\n\
        \t{\n\t\t\"key\": \"app/a\",\n\t\t\"flags\": 42,\n\t\t\"value\": \"MQ==\"\n\t}\n]\n";
    check("-", export, &["app/=", "app/a=1"], &["warning line 7 (entry 2)…--ignore flags"]);
    let api =
        r#"[{"LockIndex":1,"Key":"a","Flags":0,"Value":null,"Session":"s","Namespace":"default"}]"#;
    check("-", api, &["a=*"], &[]);
    check("-", r#"{"key":"a","flags":0,"value":"MQ=="}"#, &[], &["error…--format consul"]);

    let ambiguous = r#"[{"key":"a","value":"MQ=="}]"#;
    check("-", ambiguous, &[], &["error…--format consul…--format json"]);
    check("- --format consul", ambiguous, &["a=1"], &[]);
    check("- --format json", ambiguous, &["a=MQ=="], &[]);
    check("-", r#"[{"key":"a","value":"true"},{"key":"b","value":"2"}]"#, &["a=true", "b=2"], &[]);
    check("-", "{\n \"key\": \"a\",\n \"value\": \"1\"\n}\n", &["a=1"], &[]);
    check("-", "[]", &[], &[]);
}

#[test]
fn reads_etcd_responses() {
    let response = |rest: &str| format!(r#"{{"header":{{"revision":4}}{rest}}}"#) + "\n";
    let keys =
        r#","kvs":[{"key":"YQ==","version":1},{"key":"Yg==","value":"MQ==","lease":7}],"count":2"#;
    check(
        "-",
        response(keys) + &response("") + &response(r#","kvs":[{"key":"Yw=="}]"#),
        &["a=", "b=1*", "c="],
        &[],
    );
    let gateway = r#","kvs":[{"key":"YQ==","value":"MQ==","lease":"7"}],"more":true"#;
    check("-", response(gateway), &["a=1*"], &["error…--limit"]);
    let keys_only = response(r#","kvs":[{"key":"YQ==","version":1}]"#);
    check("-", &keys_only, &[], &["error…--keys-only…--format etcd"]);
    check("- --format etcd", &keys_only, &["a="], &[]);
}

#[test]
fn truncated_json_is_an_error() {
    for text in [
        r#"[{"key":"a","flags":0,"value":"MQ=="},{"key":"b","flags":0,"value":""}]"#,
        r#"{"header":{},"kvs":[{"key":"YQ==","value":"MQ=="}],"count":1}"#,
    ] {
        for end in 1..text.len() {
            assert_ne!(read_text("-", &text[..end]).messages, [""; 0], "{}", &text[..end]);
        }
    }
}

#[test]
fn unsupported_files_are_named() {
    check("a&b", b"\x1f\x8b\x08\0", &[], &["gzip…zcat 'a&b' | kvctl import -"]);
    check("a.csv.gz", b"\x1f\x8b\x08\0", &[], &["kvctl import - --format csv"]);
    check("-", b"PK\x03\x04", &[], &["spreadsheet"]);
    check("-", r#"{"format":"kv-snapshot","version":1}"#, &[], &["kvctl snapshot restore FILE"]);
    check("a.ini", "A=1,2\n", &[], &[".ini files are not supported"]);
    let lone_surrogate =
        [utf16("\u{feff}key,value\na,", u16::to_le_bytes), vec![0, 0xd8, b'x', 0]].concat();
    check("t.csv", lone_surrogate, &[], &["UTF-16 text is malformed"]);
}

#[test]
fn endless_entries_are_rejected() {
    for (name, start, part) in [
        ("t.csv", "key,value\na,\"", "a row is longer"),
        ("-", "[{\"flags\":\"", "an entry is longer"),
    ] {
        let outcome = read_from(name, BufReader::new(start.as_bytes().chain(io::repeat(b'x'))));
        assert!(outcome.messages[0].contains(part), "{outcome:?}");
    }
}

#[test]
fn endless_files_are_streamed() {
    struct Cycle(std::iter::Cycle<std::str::Bytes<'static>>);
    impl io::Read for Cycle {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            buffer.iter_mut().zip(&mut self.0).for_each(|(slot, byte)| *slot = byte);
            Ok(buffer.len())
        }
    }
    // Each of them repeats one key.
    let options = Reading { is_checked: true, ..Reading::default() };
    for (name, start, entry) in [
        ("t.csv", "key,value\n", "a,1\n"),
        ("-", "[", r#"{"key":"a","flags":0,"value":"MQ=="},"#),
        ("-", r#"{"header":{},"kvs":["#, r#"{"key":"YQ==","value":"MQ=="},"#),
    ] {
        let reader = BufReader::new(start.as_bytes().chain(Cycle(entry.bytes().cycle())));
        let mut count = 0;
        let ended = read(Box::new(reader), Path::new(name), &options, &mut |item| {
            assert_matches!(item, Item::Entry(..));
            count += 1;
            if count < 20_000 { Ok(()) } else { Err(Stop::Cancelled) }
        });
        assert_matches!(ended, Err(Stop::Cancelled));
    }
}

#[test]
fn rule_of_a_table_is_no_key() {
    for rule in ["|---|---|", "| :-- | --: |", "|-|-|", "|-----+-------|"] {
        check("t.md", format!("| key | value |\r\n{rule}\r\n| a | 1 |\r\n"), &["a=1"], &[]);
    }
    check(
        "t.csv",
        "key|value\n---|---\na|1\n---|---\n",
        &["a=1"],
        &["line 4: skipped a table's rule"],
    );
    check("- --no-header", "-|-\na|1\n", &["a=1"], &["line 1: skipped a table's rule"]);
    check("t.csv", "key|value\n\"-\"|-\n", &["-=-"], &[]);
    check("t.csv", "key,value\n---,---\n", &["---=---"], &[]);
    check(
        "t.csv",
        "|key|value|\n|-|-|\n|a|1\\|2|\n",
        &[],
        &["invalid line 3: `\\|` is not supported"],
    );
}

#[test]
fn markdown_table_is_read_as_it_is_shown() {
    let text = "# Flags\n\n| key | value |\n|---|---|\n| `a` | `1` |\n| b | \"2\" |\n| c | `x` or `y` |\n\n## Notes\n";
    let pairs = ["a=1", "b=\"2\"", "c=`x` or `y`"];
    check("t.md", text, &pairs, &["line 1: skipped", "line 9: skipped the text"]);
    check("t.csv", "|key|value|\n|-|-|\n| a | `1` |\n", &["a=1"], &[]);
    check("t.csv", "key|value\n-|-\na|1\nlost\n", &["a=1"], &["invalid line 4"]);
    for rest in ["team|phone\n-|-\nops|5\n", "\"A note\n\nb|2\n"] {
        let text = format!("key|value\n-|-\na|1\n\n{rest}");
        check("t.csv", text, &["a=1"], &["error line 5: the table has ended"]);
    }
    check("t.csv", "key|value\n`a`|1\n", &["`a`=1"], &[]);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn written_files_round_trip(
        rows in prop::collection::btree_map("k[a,;\t|\"\\\\\r\n {\\]é]{0,6}", "[a,;\t|\"\\\\\r\n {\\]é]{0,6}", 1..6),
        delimiter in prop::sample::select(&csv::DELIMITERS[..]),
    ) {
        let expected: Vec<String> = rows.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let mut writer = ::csv::WriterBuilder::new().delimiter(delimiter).from_writer(Vec::new());
        writer.write_record(["key", "value"]).unwrap();
        rows.iter().for_each(|(key, value)| writer.write_record([key, value]).unwrap());
        prop_assert_eq!(&read_text("t.csv", writer.into_inner().unwrap()).pairs(), &expected);

        let objects = rows.iter().map(|(key, value)| serde_json::json!({"key": key, "value": value}));
        let array = serde_json::to_vec_pretty(&Vec::from_iter(objects)).unwrap();
        prop_assert_eq!(&read_text("- --format json", array).pairs(), &expected);
    }

    /// `serde_json` is the reference for where an array's elements end.
    #[test]
    fn scanner_agrees_with_serde(text in r#"\[(("(a|\\"|\\\\|\])*"|-?1|null|\[\]|\{"a":\[1\]\}) ?[,,,\]\}]?\n?){0,3}\]"#) {
        let mut values = Vec::new();
        let mut scanner = scanner::Scanner::new(BufReader::with_capacity(2, text.as_bytes()));
        let scanned = scanner.array(|scanner| scanner.value().map(|value| values.push(value)));
        let is_complete = scanned.is_ok() && matches!(scanner.peek(), Ok(None));
        let ours: Option<Vec<serde_json::Value>> =
            values.iter().map(|value| serde_json::from_slice(value).ok()).collect();
        prop_assert_eq!(ours.filter(|_| is_complete), serde_json::from_str(&text).ok());
    }
}
