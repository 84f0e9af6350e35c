//! The deserializer, on keys as `kvctl apply` writes them. A test of the programs checks that it does write them so.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;

use bytes::Bytes;
use proptest::prelude::*;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::de::from_keys;
use super::text::Problem;

/// Reads keys that are given as `key=value`, separated by semicolons. An error is shown with its location.
fn read<T: DeserializeOwned>(keys: &str) -> Result<T, String> {
    let pairs = keys.split(';').filter_map(|pair| pair.split_once('='));
    let values = pairs.map(|(key, value)| (Bytes::from(key.to_owned()), value.to_owned().into()));
    from_keys(&values.collect()).map_err(|problem| match problem {
        Problem::At { path, reason, .. } => format!("{path}: {reason}"),
        Problem::Missing(_) | Problem::Refused { .. } | Problem::Other(_) => {
            panic!("{problem} has no location")
        }
    })
}

/// Reads the key `it`, or those below it.
fn field<T: DeserializeOwned>(keys: &str) -> Result<T, String> {
    #[derive(Deserialize)]
    struct One<T> {
        it: T,
    }
    read::<One<T>>(keys).map(|one| one.it)
}

fn error<T: DeserializeOwned + Debug>(keys: &str) -> String {
    field::<T>(keys).unwrap_err()
}

#[derive(PartialEq, Debug, Deserialize)]
struct Server {
    host: String,
    port: u16,
    tags: Vec<String>,
}

fn server(host: &str, port: u16, tags: &[&str]) -> Server {
    Server { host: host.into(), port, tags: tags.iter().map(|it| (*it).into()).collect() }
}

#[test]
fn type_decides_what_text_means() {
    assert_eq!(field("it=1.10"), Ok("1.10".to_owned()));
    assert_eq!(field("it=1.10"), Ok(1.1));
    assert_eq!(field("it=[1.10,\"007\",true]"), Ok(["1.10", "007", "true"].map(String::from)));
    assert_eq!(field("it=[\"007\",\"0x10\"]"), Ok([7, 16]));
    assert_eq!(field("it=True"), Ok(true));
    assert_eq!(field("it=5\n"), Ok(5));
    assert_eq!(field("it=-.inf"), Ok(f32::NEG_INFINITY));
    assert_eq!(field::<SocketAddr>("it=10.0.0.7:80").map(|it| it.port()), Ok(80));
    let anything = read("a=1.10;b=5;c=007;d=true;e=NO;f/0=0.5;g=[1.10,null];h=null;i=");
    let expected = json!({"a":"1.10","b":5,"c":"007","d":true,"e":"NO","f":[0.5],"g":["1.10",null],"h":"null","i":""});
    assert_eq!(anything, Ok(expected));
}

#[test]
fn null_is_none_unless_it_is_text() {
    assert_eq!(field("other=1"), Ok(None::<u8>));
    assert_eq!(field("it="), Ok(None::<u8>));
    assert_eq!(field("it=null"), Ok(None::<Server>));
    assert_eq!(field("it=null"), Ok(Some("null".to_owned())));
    assert_eq!(field("it=[null,\"null\"]"), Ok([None, Some("null".to_owned())]));
    assert_eq!(error::<Vec<String>>("it=[null]"), "it/0: expected a string, but it is null");
}

#[test]
fn both_layouts_of_a_list_are_read() {
    let expected = Ok(vec![server("a", 1, &["x"]), server("b", 2, &[])]);
    assert_eq!(field("it/0/host=a;it/0/port=1;it/0/tags/0=x;it/1/host=b;it/1/port=2"), expected);
    assert_eq!(
        field(r#"it=[{"host":"a","port":1,"tags":["x"]},{"host":"b","port":2,"tags":[]}]"#),
        expected
    );
    let eleven: String = (0..11).map(|at| format!("it/{at}={at};")).collect();
    assert_eq!(field(&eleven), Ok(Vec::from_iter(0..11)));
    assert_eq!(field("other=1"), Ok(Vec::<u8>::new()));
    assert_eq!(field("it=[];it/0=1"), Ok(vec![1]));
}

#[test]
fn default_wins_over_an_empty_list() {
    #[derive(PartialEq, Debug, Deserialize)]
    struct Ports {
        #[serde(default = "web")]
        open: Vec<u16>,
        closed: Vec<u16>,
    }
    fn web() -> Vec<u16> {
        vec![80]
    }
    assert_eq!(read("other=1"), Ok(Ports { open: vec![80], closed: Vec::new() }));
}

#[test]
fn names_in_maps_may_have_slashes() {
    let labels =
        BTreeMap::from([("/api", 1), ("a", 2), ("a/b/c", 3)].map(|it| (it.0.to_owned(), it.1)));
    assert_eq!(field("it//api=1;it/a=2;it/a/b/c=3"), Ok(labels));
    let routes = BTreeMap::from([
        ("/v1/shop".to_owned(), server("a", 1, &[])),
        ("b".into(), server("b", 2, &[])),
    ]);
    assert_eq!(field("it//v1/shop/host=a;it//v1/shop/port=1;it/b/host=b;it/b/port=2"), Ok(routes));
    assert_eq!(field("it/text/html/0=7"), Ok(BTreeMap::from([("text/html".to_owned(), vec![7])])));
    assert_eq!(field("it/=;it/1/2=3"), Ok(BTreeMap::from([(1, BTreeMap::from([(2, 3)]))])));
}

#[test]
fn every_representation_of_an_enum_is_read() {
    #[derive(PartialEq, Debug, Deserialize)]
    enum External {
        Off,
        Fixed(u8),
        Between { min: u8, max: u8 },
        OneOf { all: Vec<u8>, first: u8 },
    }
    let expected =
        [External::OneOf { all: Vec::new(), first: 1 }, External::Between { min: 1, max: 2 }];
    assert_eq!(field("it/0/OneOf/first=1;it/1/Between/min=1;it/1/Between/max=2"), Ok(expected));
    assert_eq!(field("it=Off"), Ok(External::Off));
    assert_eq!(field("it/Fixed=3"), Ok(External::Fixed(3)));
    assert_eq!(
        field(r#"it=[{"Between":{"min":1,"max":2}}]"#),
        Ok([External::Between { min: 1, max: 2 }])
    );
    assert!(error::<External>("it=Off;it/Fixed=3").starts_with("it: expected exactly one variant"));

    #[derive(PartialEq, Debug, Deserialize)]
    #[serde(tag = "type")]
    enum Internal {
        Tcp(Server),
        Share { of: f64, name: String },
    }
    assert_eq!(
        field("it/type=Tcp;it/host=80;it/port=80"),
        Ok(Internal::Tcp(server("80", 80, &[])))
    );
    assert_eq!(
        field("it/type=Share;it/of=0.50;it/name=0.50"),
        Ok(Internal::Share { of: 0.5, name: "0.50".into() })
    );
    assert_eq!(error::<Internal>("it/type=Tcp;it/host=a;it/port=x"), "it/port: expected u16");
    assert_eq!(error::<Internal>("it/type=Tcp;it/host=a;it/port=70000"), "it/port: expected u16");
    assert_eq!(error::<Internal>("it/type=Tcp;it/host=a"), "it/port: it is missing");

    #[derive(PartialEq, Debug, Deserialize)]
    #[serde(tag = "type", content = "of")]
    enum Adjacent {
        Name(String),
    }
    assert_eq!(field("it/type=Name;it/of=5"), Ok(Adjacent::Name("5".into())));

    #[derive(PartialEq, Debug, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Port(u16),
        Name(String),
    }
    let [port, name] = [Untagged::Port(80), Untagged::Name("1.10".into())];
    assert_eq!(
        field("it/0=80;it/1=1.10;it/2=true"),
        Ok([port, name, Untagged::Name("true".into())])
    );
}

#[test]
fn flattened_struct_gets_the_types_of_its_fields() {
    #[derive(PartialEq, Debug, Deserialize)]
    struct Site {
        name: String,
        #[serde(flatten)]
        server: Server,
    }
    let site = |host, tags| Ok(Site { name: "1".into(), server: server(host, 1, tags) });
    assert_eq!(read("name=1;host=1;port=1"), site("1", &[]));
    assert_eq!(read("name=1;host=[1];port=1;tags=[1,1.10]"), site("[1]", &["1", "1.10"]));
}

#[test]
fn errors_name_the_key_and_not_the_value() {
    assert_eq!(
        error::<Server>("it/host=a;it/port=secret"),
        "it/port: expected u16: invalid digit found in string"
    );
    assert_eq!(error::<Server>("it/port=1"), "it/host: it is missing");
    assert_eq!(
        error::<Server>("it=secret"),
        "it: expected struct Server, as keys below it or as JSON"
    );
    assert_eq!(error::<u8>("it/a=1"), "it: expected u8, but it has only keys below it");
    assert_eq!(error::<bool>("it=yes"), "it: expected true or false");
    assert_eq!(
        error::<Vec<u8>>("it/0=1;it/2=1"),
        "it: expected a list, with items 0, 1, 2 and so on"
    );
    assert_eq!(error::<(u8, u8)>("it=[1,2,3]"), "it: expected 2 items, not 3");
    assert!(error::<Vec<u8>>("it=[1];it/0=2").starts_with("it: it has both a value and keys"));
}

#[test]
fn depth_is_limited() {
    let deep = format!("{}=1;json={}{}", "a/".repeat(2_000), "[".repeat(5_000), "]".repeat(5_000));
    assert!(read::<Value>(&deep).is_ok());
}

proptest! {
    #[test]
    fn any_keys_are_read_or_refused_with_their_place(
        keys in r#"((it|host|port|tags|0|1|/){0,5}=(|1|1\.0|null|true|\[1\]|\{\}|\{"port":"1"\}|\[);){0,6}"#,
    ) {
        #[derive(Deserialize)]
        #[expect(dead_code, reason = "only the passes matter")]
        struct Flat {
            #[serde(flatten)]
            rest: Option<Server>,
            it: Option<BTreeMap<String, Vec<Option<u8>>>>,
        }
        drop((read::<Flat>(&keys), read::<BTreeMap<String, Server>>(&keys), read::<Value>(&keys)));
    }
}
