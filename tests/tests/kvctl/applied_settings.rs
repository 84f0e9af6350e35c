//! Generated settings are applied as YAML, TOML and JSON, in both layouts of lists, and read back with `Client::config`.

use std::collections::BTreeMap;
use std::process::Stdio;

use kv_server::testing::TestCluster;
use proptest::collection::{btree_map, vec};
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use proptest::{option, prelude::*};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tests::programs;
use tokio::{io::AsyncWriteExt as _, process::Command};

const CASES: usize = 24;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Settings {
    version: String,
    offset: i64,
    share: f64,
    is_live: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    proxy: Option<Server>,
    servers: Vec<Server>,
    labels: BTreeMap<String, String>,
    routes: BTreeMap<String, Server>,
    modes: (Mode, Mode),
    sink: Sink,
    #[serde(flatten)]
    owner: Owner,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Server {
    host: String,
    port: u16,
    tags: Vec<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Mode {
    Off,
    Fixed(u32),
    Between { min: i8, note: String },
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Sink {
    Remote(Server),
    Sampled { rate: f64, name: String },
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Owner {
    team: String,
    seats: u8,
}

/// Text that looks like something else, or any text.
fn text() -> impl Strategy<Value = String> {
    prop_oneof![
        r"1\.10|007|5432|-0|1e3|NO|true|null||\[1\]|\{\}",
        r"\PC{0,8}",
        "[ \n\t#:'\"\\\\a]{1,4}"
    ]
}

fn server() -> impl Strategy<Value = Server> {
    (text(), any::<u16>(), vec(text(), 0..3)).prop_map(|(host, port, tags)| Server {
        host,
        port,
        tags,
    })
}

fn mode() -> impl Strategy<Value = Mode> {
    let between = (any::<i8>(), text()).prop_map(|(min, note)| Mode::Between { min, note });
    prop_oneof![Just(Mode::Off), any::<u32>().prop_map(Mode::Fixed), between]
}

fn settings() -> impl Strategy<Value = Settings> {
    let (name, number) = ("/?[a-c.é]{1,3}(/[d-f]{1,2})?", -1e21..1e21);
    let sampled = (number.clone(), text()).prop_map(|(rate, name)| Sink::Sampled { rate, name });
    let scalars = (text(), any::<i64>(), number, any::<bool>(), text(), any::<u8>());
    let maps = (btree_map(name, text(), 1..4), btree_map("/?[a-c]{3}(/[d-f])?", server(), 1..2));
    let rest = (
        option::of(server()),
        vec(server(), 0..3),
        (mode(), mode()),
        prop_oneof![server().prop_map(Sink::Remote), sampled],
    );
    (scalars, maps, rest).prop_map(
        |(
            (version, offset, share, is_live, team, seats),
            (labels, routes),
            (proxy, servers, modes, sink),
        )| {
            let owner = Owner { team, seats };
            Settings {
                version,
                offset,
                share,
                is_live,
                proxy,
                servers,
                labels,
                routes,
                modes,
                sink,
                owner,
            }
        },
    )
}

/// Writes block YAML as people do, without quotes around text such as `1.10` or `NO`.
fn yaml(value: &Value, indent: &str) -> String {
    let inner = format!("{indent}  ");
    match value {
        Value::Object(fields) => {
            let field = |(name, it): (&String, _)| {
                format!("\n{indent}{}: {}", Value::from(&**name), yaml(it, &inner))
            };
            fields.iter().map(field).collect()
        }
        Value::Array(items) if !items.is_empty() => {
            items.iter().map(|it| format!("\n{indent}- {}", yaml(it, &inner))).collect()
        }
        Value::String(text) if ["1.10", "007", "5432", "1e3", "NO", "true"].contains(&&**text) => {
            text.clone()
        }
        other => other.to_string(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn applied_settings_are_read_back_equal() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    let (kv, mut runner) = (cluster.client(), TestRunner::deterministic());
    for case in 0..CASES {
        let settings = settings().new_tree(&mut runner).unwrap().current();
        let files = [
            ("yaml", yaml(&serde_json::to_value(&settings).unwrap(), "")),
            ("toml", toml::to_string(&settings).unwrap()),
            ("json-map", serde_json::to_string_pretty(&settings).unwrap()),
        ];
        for ((format, file), lists) in files.iter().flat_map(|it| [(it, "json"), (it, "keys")]) {
            let prefix = format!("{case}/{format}/{lists}/");
            let mut apply = Command::new(programs!().kvctl)
                .args(["apply", "-", "--yes", "--timeout", "60s", "--prefix", &prefix])
                .args(["--format", format, "--lists", lists])
                .env("KVCTL_ENDPOINTS", &cluster.endpoints()[0])
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .stderr(Stdio::piped())
                .spawn()
                .unwrap();
            apply.stdin.take().unwrap().write_all(file.as_bytes()).await.unwrap();
            let output = apply.wait_with_output().await.unwrap();
            assert!(output.status.success(), "{}{file}", String::from_utf8_lossy(&output.stderr));
            let read = kv.config::<Settings>(&prefix).await.map(|it| it.get());
            assert_eq!(read.as_deref(), Ok(&settings), "{prefix}: {file}");
        }
    }
}
