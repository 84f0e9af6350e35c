//! The routes behind the web console, without a browser.

use std::{fmt::Write as _, sync::Arc, time::Duration};

use kv_client::{Client, Permission, prefix};
use kv_server::cli::probe::wait_until;
use raft_rpc::{AccessChange, AdminRequest, Connector, Request, TcpConnector};
use serde_json::{Value, json};
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node},
    programs,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    front_end::{FrontEnd, HttpResponse, Op, in_time},
    secured::{QUOTA_BYTES, Secured},
};

/// A client that sends the headers that the page would.
#[derive(Clone)]
struct Visitor {
    connector: Arc<dyn Connector>,
    address: String,
    headers: Vec<(&'static str, String)>,
}

impl Visitor {
    fn new(connector: Arc<dyn Connector>, address: String) -> Self {
        let headers = vec![("host", address.clone()), ("origin", format!("http://{address}"))];
        Self { connector, address, headers }
    }

    async fn logged_in(secured: &Secured, user: &str) -> Self {
        let token = secured.session(FrontEnd::Console, user).await.token;
        Self::new(secured.connector(), secured.endpoint())
            .with("cookie", &format!("kv-token={token}"))
    }

    /// Returns a visitor who sends another value for a header, or none if it is empty.
    fn with(&self, name: &'static str, value: &str) -> Self {
        let mut other = self.clone();
        other.headers.retain(|(existing, _)| *existing != name);
        other.headers.extend((!value.is_empty()).then(|| (name, value.to_owned())));
        other
    }

    async fn response(&self, request: &str, body: &[u8]) -> HttpResponse {
        let mut head = format!("{request} HTTP/1.1\r\n");
        self.headers.iter().for_each(|(name, value)| write!(head, "{name}: {value}\r\n").unwrap());
        in_time(HttpResponse::to(&*self.connector, &self.address, &head, body)).await
    }

    async fn status(&self, request: &str, body: &[u8]) -> u16 {
        self.response(request, body).await.status
    }

    async fn json(&self, request: &str, body: &[u8]) -> Value {
        let mut response = self.response(request, body).await;
        let text = response.text().await;
        assert_eq!(response.status, 200, "{request}: {text}");
        serde_json::from_str(&text).unwrap()
    }

    async fn get(&self, route: &str) -> Value {
        self.json(&format!("GET /api/{route}"), b"").await
    }

    /// Returns the revision of the write.
    async fn put(&self, key: &str, seen: u64, value: &[u8]) -> u64 {
        let written = self.json(&format!("PUT /api/key?key={key}&revision={seen}"), value).await;
        written["revision"].as_u64().unwrap()
    }

    /// Follows `next` to the end. Returns the items in the field `list`, and the number of pages.
    async fn all(&self, route: &str, list: &str) -> (Vec<Value>, usize) {
        let (mut items, mut from) = (Vec::new(), String::new());
        for pages in 1..1_000 {
            let page = self.get(&format!("{route}{from}")).await;
            items.extend_from_slice(page[list].as_array().unwrap());
            from = match &page["next"] {
                Value::Null => return (items, pages),
                Value::Number(revision) => format!("&from={revision}"),
                key => decode(key)
                    .iter()
                    .fold("&from=".to_owned(), |all, it| format!("{all}%{it:02x}")),
            };
        }
        panic!("{route} does not end");
    }

    /// Lists a folder as `name` or `name=count`.
    async fn tree(&self, prefix: &str) -> Vec<String> {
        let (entries, _pages) = self.all(&format!("tree?prefix={prefix}"), "entries").await;
        let show = |entry: &Value| match (text(&entry["name"]), &entry["folder"]) {
            (name, Value::Null) => name,
            (name, it) => {
                format!("{name}={}{}", it["count"], if it["is_capped"] == true { "+" } else { "" })
            }
        };
        entries.iter().map(show).collect()
    }
}

/// Decodes base64, with the decoder of etcd's JSON format.
fn decode(value: &Value) -> Vec<u8> {
    let request: raft_rpc::etcd::messages::PutRequest =
        serde_json::from_value(json!({ "value": value.as_str().unwrap() })).unwrap();
    request.value.into()
}

fn text(value: &Value) -> String {
    decode(value).escape_ascii().to_string()
}

fn fields(items: &[Value], pointer: &str) -> Value {
    items.iter().map(|item| item.pointer(pointer).unwrap().clone()).collect()
}

async fn one_node(arguments: &[&str]) -> (Cluster, Client, Visitor) {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(arguments);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let (kv, address) = (cluster.client().await, cluster.endpoint(node(1)));
    kv.cluster().finish_upgrade().await.unwrap();
    (cluster, kv, Visitor::new(Arc::new(TcpConnector), address))
}

#[tokio::test(flavor = "multi_thread")]
async fn edits_go_through_the_pipeline() {
    let secured = Secured::start(3).await;
    let ci = Visitor::logged_in(&secured, "ci").await;

    let (key, value) = ("app/%3Cb%3E%FF%00+", b"<script>\r\n\xff\0");
    let created = ci.put(key, 0, value).await;
    let item = &ci.get(&format!("key?key={key}")).await["item"];
    assert_eq!(decode(&item["value"]), value);
    assert_eq!((&item["revision"], &item["stamp"]["user"]), (&json!(created), &json!("ci")));
    assert_eq!(ci.tree("app/").await, ["<b>\\xff\\x00+"]);
    let is_edit =
        |it: &Value| it["protocol"] == "http" && it["user"] == "ci" && it["action"] == "put";
    secured.audit_until(secured.entry, &mut 0, is_edit).await;

    let edit = |method: &str, query: &str| format!("{method} /api/key?key={key}{query}");
    let updated = ci.put(key, created, b"second").await;
    for method in ["PUT", "DELETE"] {
        assert_eq!(ci.status(&edit(method, "&revision=0"), b"").await, 409);
        assert_eq!(ci.status(&edit(method, &format!("&revision={created}")), b"").await, 409);
        assert_eq!(ci.status(&edit(method, ""), b"").await, 400, "no edit is unconditional");
        assert_eq!(ci.status(&format!("{method} /api/key?key=other&revision=0"), b"").await, 403);
        let anonymous = ci.with("cookie", "");
        assert_eq!(
            anonymous.status(&edit(method, &format!("&revision={updated}")), b"").await,
            401
        );
    }
    assert_eq!(ci.status("PUT /api/key?key=&revision=0", b"").await, 400);
    assert_eq!(
        ci.status("PUT /api/key?key=app/big&revision=0", &vec![0; (1 << 20) + 1]).await,
        413
    );

    let mut root = secured.session(FrontEnd::Native, "alice").await;
    let mut filled = 0;
    let full = wait_until(WAIT_LIMIT, async || {
        filled += 1;
        drop(root.run(Op::Put(&format!("fill/{filled}"), QUOTA_BYTES / 2)).await);
        let request = format!("PUT /api/key?key=app/{filled}&revision=0");
        let status = ci.status(&request, b"more").await;
        if status == 507 { Ok(()) } else { Err(format!("status {status}")) }
    });
    full.await.unwrap();
    ci.json(&edit("DELETE", &format!("&revision={updated}")), b"").await;

    let (history, _pages) = ci.all(&format!("history?key={key}"), "revisions").await;
    assert_eq!(fields(&history, "/kind"), json!(["deleted", "updated", "created"]));
    assert_eq!(fields(&history, "/stamp/user"), json!(["ci", "ci", "ci"]));
    assert!(history.iter().all(|it| it["stamp"]["unix_ms"].is_u64()), "{history:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_does_what_it_has_shown_or_nothing() {
    let (_cluster, kv, visitor) = one_node(&["--http-anonymous-edit"]).await;
    let lease = kv.lease(Duration::from_secs(600)).await.unwrap();
    let all = async || {
        let items = kv.range(kv_client::all()).await.unwrap().items.into_iter();
        Vec::from_iter(
            items.map(|it| format!("{}={}", it.key.escape_ascii(), it.value.escape_ascii())),
        )
    };
    kv.put_many([("a/deleted", "1"), ("a/later", "1"), ("a/updated", "1")]).await.unwrap();
    let after = visitor.get("session").await["revision"].clone();
    kv.put_many([("a/created", "2"), ("a/later", "2"), ("a/updated", "2"), ("b", "2")])
        .await
        .unwrap();
    kv.put("a/leased", "2").lease(&lease).await.unwrap();
    kv.delete("a/deleted").await.unwrap();
    let upto = visitor.get("session").await["revision"].clone();
    kv.put("a/later", "3").await.unwrap();

    let route = format!("undo?prefix=a/&after={after}&upto={upto}");
    let plan = visitor.get(&route).await;
    let actions = fields(plan["steps"].as_array().unwrap(), "/action");
    assert_eq!(actions, json!(["delete", "create", "update"]));
    assert_eq!([&plan["changed_later"], &plan["leased"]], [1, 1]);

    let undo = |plan: &Value| format!("POST /api/{route}&revision={}", plan["revision"]);
    assert_eq!(visitor.with("origin", "http://other.example").status(&undo(&plan), b"").await, 403);
    kv.put("a/created", "3").await.unwrap();
    let before = all().await;
    assert_eq!(visitor.status(&undo(&plan), b"").await, 409);
    assert_eq!(all().await, before);
    let plan = visitor.get(&route).await;
    visitor.json(&undo(&plan), b"").await;
    let expected = ["a/created=3", "a/deleted=1", "a/later=3", "a/leased=2", "a/updated=1", "b=2"];
    assert_eq!(all().await, expected);
    assert_eq!(visitor.status(&undo(&plan), b"").await, 409, "it runs only once");

    kv.put_many((0..1_001).map(|at| (format!("a/{at}"), ""))).await.unwrap();
    let mut refused =
        visitor.response(&format!("GET /api/undo?prefix=a/&after={after}"), b"").await;
    assert!(refused.text().await.contains("use `kvctl revert`"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_is_exported_and_deleted_as_it_was_seen() {
    let (cluster, kv, visitor) = one_node(&["--http-anonymous-edit"]).await;
    let lease = kv.lease(Duration::from_secs(600)).id((1 << 62) + 1).await.unwrap();
    kv.put_many((0..1_500).map(|at| (format!("a/{at}"), "\"é\n"))).await.unwrap();
    kv.put(b"a/\xff".to_vec(), b"\xfe".to_vec()).lease(&lease).await.unwrap();
    kv.put("a0", "outside").await.unwrap();
    let parse = |text: &str| Vec::from_iter(text.lines().map(|it| it.parse::<Value>().unwrap()));
    let expected = cluster.kvctl(&[node(1)], &["export", "--prefix", "a/"]).stdout;
    let seen = visitor.get("count?prefix=a/").await["revision"].clone();
    kv.put("a/new", "unseen").await.unwrap();

    let route = format!("export?prefix=a/&revision={seen}");
    let first = visitor.get(&route).await;
    let last = visitor.get(&format!("{route}&from={}", text(&first["next"]))).await;
    assert_eq!(last["next"], Value::Null);
    let lines = [first, last].map(|page| page["lines"].as_str().unwrap().to_owned()).concat();
    assert_eq!(parse(&lines), parse(str::from_utf8(&expected).unwrap()));

    let delete =
        |prefix: &str, seen: &Value| format!("DELETE /api/keys?prefix={prefix}&revision={seen}");
    assert_eq!(visitor.status(&delete("a/", &seen), b"").await, 409);
    let seen = visitor.get("count?prefix=a/").await["revision"].clone();
    for prefix in ["", "a"] {
        assert_eq!(visitor.status(&delete(prefix, &seen), b"").await, 400);
    }
    visitor.json(&delete("a/", &seen), b"").await;
    assert_eq!(visitor.tree("").await, ["a0"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn space_tells_live_data_from_history_and_adds_up_to_the_quota() {
    let (cluster, kv, visitor) = one_node(&["--quota-size", "64MiB"]).await;
    let large: Vec<u8> =
        (0..1_000_u64).flat_map(|at| xxh3_64(&at.to_le_bytes()).to_le_bytes()).collect();
    kv.put_many((0..600).map(|at| (format!("many/{at:03}/k"), "v"))).await.unwrap();
    kv.put("gone/k", large.clone()).await.unwrap();
    kv.delete("gone/k").await.unwrap();
    for _ in 0..3 {
        kv.put("hot", large.clone()).await.unwrap();
    }
    let du = |arguments: &[&str]| {
        String::from_utf8(cluster.kvctl(&[node(1)], &[&["du"], arguments].concat()).stdout).unwrap()
    };
    let sizes = || {
        let lines = Vec::from_iter(du(&["-o", "json"]).lines().map(|it| it.parse().unwrap()));
        json!(["/prefix", "/keys", "/bytes", "/history_bytes"].map(|it| fields(&lines, it)))
    };
    let expected = json!([["", "gone/", "many/"], [1, 0, 600], [8003, 0, 6600], [16006, 8012, 0]]);
    assert_eq!(sizes(), expected);
    assert_eq!(du(&["many/"]).lines().count(), 600, "several pages");
    assert_eq!(du(&[]), "8003\t1\t\n6600\t600\tmany/\n", "as in release 0.4.0");
    let table = du(&["-o", "table"]);
    assert!(
        table.contains("(keys without a /)") && table.contains("% of the quota of 64.0 MiB"),
        "{table}"
    );

    // In blob files, the sizes come from the references.
    assert!(cluster.kvctl(&[node(1)], &["defrag"]).status.success());
    assert_eq!(sizes(), expected);
    let space = visitor.get("space").await;
    let (stored, used) =
        (space["total"]["stored_bytes"].as_u64(), space["quota"]["used_bytes"].as_u64());
    assert!(Some(30_000) < stored && stored <= used, "{space}");
    let largest = space["largest_keys"].as_array().unwrap().iter().map(|it| text(&it["key"]));
    assert_eq!(Vec::from_iter(largest), ["hot", "gone/k", "many/000/k"]);
    assert_eq!(visitor.get("space?prefix=many/").await["quota"], Value::Null);

    kv.compact(visitor.get("session").await["revision"].as_u64().unwrap()).await.unwrap();
    let space = visitor.get("space").await;
    assert_eq!([&space["count"], &space["total"]["history_bytes"]], [2, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_leader_shows_its_own_copy() {
    let mut cluster = Cluster::started_calm(programs!(), 2).await;
    let leader = cluster.wait_for_agreement().await.node;
    let (follower, kv) = (cluster.others(leader)[0], cluster.client().await);
    let visitor = Visitor::new(Arc::new(TcpConnector), cluster.endpoint(follower));
    kv.put("a/b", "1").await.unwrap();
    assert_eq!(visitor.get("key?key=a/b").await["is_stale"], false);
    cluster.kill(leader);
    cluster.wait_for_status(follower, "no leader", |it| it.leader.is_none()).await;
    for route in ["tree", "count", "keys", "search", "key", "history", "changes", "space"] {
        assert_eq!(visitor.get(&format!("{route}?key=a/b")).await["is_stale"], true, "{route}");
    }
    assert_eq!(text(&visitor.get("key?key=a/b").await["item"]["value"]), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn other_sites_cannot_use_ambient_credentials() {
    let secured = Secured::start(1).await;
    let by_cookie = Visitor::logged_in(&secured, "ci").await;
    let by_password = by_cookie.with("cookie", "").with("authorization", "Basic Y2k6Y2k=");
    let by_certificate = Visitor::new(secured.connector_of("ci"), secured.endpoint());
    for (number, own) in [by_cookie, by_password, by_certificate].iter().enumerate() {
        let key = format!("app/{number}");
        let revision = own.put(&key, 0, b"mine").await;
        let others = [
            own.with("origin", "https://other.example"),
            own.with("origin", "http://127.0.0.1:1"),
            own.with("origin", "null"),
            own.with("sec-fetch-site", "same-site"),
            own.with("origin", "").with("sec-fetch-site", "cross-site"),
            // DNS rebinding.
            own.with("host", "other.example").with("origin", "http://other.example"),
        ];
        let edit = |method| format!("{method} /api/key?key={key}&revision={revision}");
        for other in &others {
            for method in ["PUT", "DELETE", "GET"] {
                assert_eq!(
                    other.status(&edit(method), b"").await,
                    403,
                    "{method} {:?}",
                    other.headers
                );
            }
        }
        assert_eq!(own.with("origin", "").status(&edit("PUT"), b"").await, 403);
        assert_eq!(own.status(&edit("POST"), b"").await, 405, "a form cannot edit");
        assert_eq!(others[0].status("POST /logout", b"").await, 403);
        let preflight = others[0].response(&edit("OPTIONS"), b"").await;
        assert!(!preflight.head.contains("access-control"), "{}", preflight.head);

        // The key is unchanged, and a proxy may rewrite the host if the browser vouches for the origin.
        let proxied =
            own.with("origin", "https://kv.example").with("sec-fetch-site", "same-origin");
        proxied.put(&key, revision, b"still mine").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn visitors_see_only_what_they_may_read() {
    let mut secured = Secured::start(1).await;
    for key in ["app/a", "app/b/c", "secret/a", "team/blue/a", "team/red/a", "team/red/b"] {
        secured.root.run(Op::Put(key, 1)).await.unwrap();
    }
    let (role, permission) = ("app".to_owned(), Permission::Read(prefix("team/red/")));
    secured.root.change_access(AccessChange::Allow { role, permission }).await;
    let ci = Visitor::logged_in(&secured, "ci").await;

    assert_eq!(ci.tree("").await, ["app/=2", "team/=2"]);
    assert_eq!(ci.tree("team/").await, ["red/=2"]);
    assert_eq!(ci.get("count").await["count"], 4);
    assert_eq!(ci.all("keys?prefix=", "keys").await.0.len(), 4);
    assert_eq!(ci.all("changes?prefix=", "revisions").await.0.len(), 4);
    let (found, _pages) = ci.all("search?text=/A", "keys").await;
    assert_eq!(Vec::from_iter(found.iter().map(text)), ["app/a", "team/red/a"]);
    assert_eq!(ci.get("watch?after=1").await["changes"].as_array().unwrap().len(), 4);
    assert_eq!(ci.get("key?key=app/a").await["may_write"], true);
    assert_eq!(ci.get("key?key=team/red/a").await["may_write"], false);
    let routes = ["tree", "count", "keys", "changes", "key", "history", "space", "export", "undo"];
    for route in routes.into_iter().chain(["diff", "access", "backups"]) {
        let request =
            format!("GET /api/{route}?prefix=secret/&key=secret/a&revision=2&after=1&old=now");
        assert_eq!(ci.status(&request, b"").await, 403, "{route}");
        assert_eq!(ci.with("cookie", "").status(&request, b"").await, 401, "{route}");
    }
    assert_eq!(ci.status("POST /api/diff?key=app/a&old=now", b"draft").await, 200);
    assert_eq!(ci.status("POST /api/diff?key=team/red/a&old=now", b"draft").await, 403);
    let session = ci.get("session").await;
    assert_eq!((&session["user"], &session["may_operate"]), (&json!("ci"), &json!(false)));
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_requests_hide_keys_from_operators() {
    let (cluster, kv, anonymous) = one_node(&["--log-slow", "1ms"]).await;
    let listed = wait_until(WAIT_LIMIT, async || {
        kv.put("secret/key", vec![0; 500_000]).await.unwrap();
        let node = anonymous.json("GET /node.json", b"").await;
        let is_listed = node["slow_requests"][0]["key"] == "secret/key"
            && node["figures"]["load"]["prefixes"][0]["name"] == "secret/"
            && node["data_bytes"].is_u64();
        if is_listed { Ok(()) } else { Err(node.to_string()) }
    });
    listed.await.unwrap();
    assert!(anonymous.json("GET /cluster.json", b"").await.to_string().contains("secret/key"));

    let access = kv.access();
    access.add_user("alice", kv_client::Secret::Key("alice".to_owned())).await.unwrap();
    access.grant("alice", "root").await.unwrap();
    access.grant("anonymous", "operator").await.unwrap();
    let connector = Arc::new(TcpConnector);
    let native =
        crate::front_end::Session::connect(FrontEnd::Native, connector, cluster.endpoint(node(1)))
            .await;
    native.change_access(AccessChange::Enable { token_key: Vec::new() }).await;
    let inspected =
        native.execute(Request::Admin(AdminRequest::Inspect { node: 1 })).await.unwrap();
    for report in [
        anonymous.json("GET /node.json", b"").await.to_string(),
        anonymous.json("GET /cluster.json", b"").await.to_string(),
        format!("{inspected:?}"),
    ] {
        assert!(report.contains("took_ms") && !report.contains("secret/"), "{report}");
    }
    let metrics = anonymous.response("GET /metrics", b"").await.text().await;
    assert!(metrics.contains("kv_request_queue_duration") && !metrics.contains("secret/"));
}

#[tokio::test]
async fn without_users_editing_needs_the_setting() {
    let (_cluster, kv, visitor) = one_node(&[]).await;
    let revision = kv.put("a", "1").await.unwrap().revision;
    assert_eq!(visitor.get("session").await["may_edit"], false);
    for method in ["PUT", "DELETE"] {
        let request = format!("{method} /api/key?key=a&revision={revision}");
        let mut response = visitor.response(&request, b"").await;
        assert_eq!(response.status, 403);
        assert!(response.text().await.contains("http.anonymous-edit"));
    }
    assert_eq!(visitor.get("key?key=a").await["item"]["revision"], revision);
}

#[tokio::test]
async fn tree_pages_and_caps_counts() {
    let (_cluster, kv, visitor) = one_node(&[]).await;
    let large = (0..1_500).map(|it| format!("big/{it:04}"));
    let folders = (0..450).map(|it| format!("many/{:03}/{it}", it / 3));
    let odd = ["/", "//x", "a", "a/", "a/b", "a0", "z"].map(str::to_owned);
    kv.put_many(large.chain(folders).chain(odd).map(|key| (key, ""))).await.unwrap();

    assert_eq!(visitor.tree("").await, ["/=2", "a", "a/=2", "a0", "big/=1000+", "many/=450", "z"]);
    assert_eq!(visitor.tree("a/").await, ["", "b"]);
    assert_eq!(
        visitor.tree("many/").await,
        Vec::from_iter((0..150).map(|it| format!("{it:03}/=3")))
    );
    assert_eq!(visitor.tree("big/").await, Vec::from_iter((0..1_500).map(|it| format!("{it:04}"))));
    assert_eq!(
        visitor.get("count?prefix=big/").await,
        json!({ "count": 1_500, "is_capped": false, "is_stale": false, "revision": 2 })
    );
    let sizes = |(items, pages): (Vec<Value>, usize)| (items.len(), pages);
    assert_eq!(sizes(visitor.all("keys?prefix=many/", "keys").await), (450, 9));
    assert_eq!(sizes(visitor.all("search?text=BIG/14", "keys").await).0, 100);
    for invalid in ["tree?prefix=%f", "history?key=a&from=x", "key", "watch"] {
        assert_eq!(visitor.status(&format!("GET /api/{invalid}"), b"").await, 400, "{invalid}");
    }
}

#[tokio::test]
async fn history_pages_backward_without_gaps() {
    // Small pages make the walk shrink and grow its steps.
    let (_cluster, kv, visitor) = one_node(&["--limits-page", "64KiB"]).await;
    let (mut of_key, mut of_prefix) = (Vec::new(), Vec::new());
    for step in 0..120_usize {
        let (key, size) =
            (["p/key", "p/other", "q"][step % 3], if step % 40 < 15 { 30_000 } else { 1 });
        let revision = match step % 21 {
            9 => kv.delete(key).await.unwrap().revision,
            _ => kv.put(key, vec![b'x'; size]).await.unwrap().revision,
        };
        of_key.extend((key == "p/key").then_some(revision));
        of_prefix.extend((key != "q").then_some(revision));
    }
    let revisions = async |route: &str| {
        let (mut entries, pages) = visitor.all(route, "revisions").await;
        entries.reverse();
        assert!(pages > 1, "{route}");
        fields(&entries, "/revision")
    };
    assert_eq!(revisions("history?key=p/key").await, json!(of_key));
    assert_eq!(revisions("changes?prefix=p/").await, json!(of_prefix));

    let newest = &visitor.get("changes?prefix=p/").await["revisions"][0];
    let until =
        async |unix_ms: u64| visitor.get(&format!("changes?prefix=p/&unix_ms={unix_ms}")).await;
    assert_eq!(until(newest["stamp"]["unix_ms"].as_u64().unwrap()).await["revisions"][0], *newest);
    assert_eq!(until(1).await["revisions"], json!([]));

    // The version that was current at the compaction revision remains.
    kv.compact(of_key[5] + 1).await.unwrap();
    assert_eq!(revisions("history?key=p/key").await, json!(of_key[5..]));
    assert_eq!(
        visitor.status(&format!("GET /api/key?key=p/key&revision={}", of_key[4]), b"").await,
        410
    );
    assert_eq!(
        visitor.get("watch?after=1").await["changes"],
        Value::Null,
        "the page reloads everything"
    );
}

#[tokio::test]
async fn leases_and_locks_are_listed_and_edits_keep_leases() {
    let (_cluster, kv, visitor) = one_node(&["--http-anonymous-edit"]).await;
    // JavaScript's numbers would round this id.
    let id = (1 << 62) + 1;
    let lease = kv.lease(Duration::from_secs(600)).id(id).await.unwrap();
    let mut revision = 0;
    for number in 0..5 {
        revision = kv.put(format!("service/{number}"), "up").lease(&lease).await.unwrap().revision;
    }
    visitor.put("service/4", revision, b"draining").await;
    assert_eq!(kv.get("service/4").await.unwrap().unwrap().lease, id);

    let listed = &visitor.get("leases").await["leases"][0];
    assert_eq!((&listed["id"], &listed["has_more_keys"]), (&json!(id.to_string()), &json!(true)));
    assert_eq!(visitor.get(&format!("lease?id={id}")).await["keys"].as_array().unwrap().len(), 5);
    assert_eq!(visitor.status("GET /api/lease?id=7", b"").await, 404);

    let native = kv.lock("nightly").value("first").acquire().await.unwrap();
    let _etcd = kv.etcd_lock("other").acquire().await.unwrap();
    let _waiter = tokio::spawn(kv.lock("nightly").value("second").acquire());
    let queued = wait_until(WAIT_LIMIT, async || {
        let locks = visitor.get("locks").await["locks"].take();
        if locks[0]["count"] == 2 { Ok(locks) } else { Err(locks.to_string()) }
    });
    let locks = queued.await.unwrap();
    assert_eq!(fields(locks.as_array().unwrap(), "/kind"), json!(["native", "etcd"]));
    let holder = &locks[0]["clients"][0];
    assert_eq!(
        (text(&holder["preview"]), &holder["fence"]),
        ("first".into(), &json!(native.fence()))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn other_sites_cannot_use_a_certificate_through_etcds_api() {
    let mut secured = Secured::start(1).await;
    let arguments = crate::tls::arguments(&secured.certs, &["--etcd-cors", "*"]);
    secured.cluster.kill(node(1));
    secured.cluster.set_extra_arguments(&Vec::from_iter(arguments.iter().map(String::as_str)));
    secured.cluster.start_all();
    crate::backup::shell(
        &secured.cluster,
        "for _ in $(seq 60); do admin put ready 1 && exit; done; false",
        0,
    );
    let own = Visitor::new(secured.connector_of("alice"), secured.endpoint());
    let put = br#"{"key":"eA==","value":"eA=="}"#;
    let other = own.with("origin", "https://other.example");
    assert_eq!(other.status("POST /v3/kv/put", put).await, 403);
    assert_eq!(own.with("origin", "").status("POST /v3/kv/put", put).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn logging_out_ends_only_that_login() {
    let secured = Secured::start(1).await;
    let (first, second) =
        (Visitor::logged_in(&secured, "ci").await, Visitor::logged_in(&secured, "alice").await);
    let read = "GET /api/keys?prefix=app/";
    assert_eq!(first.status(read, b"").await, 200);
    assert!(first.status("POST /logout", b"").await < 300);
    assert_eq!((first.status(read, b"").await, second.status(read, b"").await), (401, 200));
    let again = Visitor::logged_in(&secured, "ci").await;
    assert_eq!((first.status(read, b"").await, again.status(read, b"").await), (401, 200));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cookie_lasts_as_long_as_its_token() {
    let secured = Secured::start(1).await;
    let visitor = Visitor::new(secured.connector(), secured.endpoint());
    assert_eq!(visitor.get("session").await["accepts_passwords"], true);
    let form = visitor.with("content-type", "application/json");
    let head =
        form.response("POST /login", br#"{"user":"ci","secret":"ci"}"#).await.head.to_lowercase();
    assert!(head.contains("kv-token=") && !head.contains("max-age"), "{head}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_operator_on_the_own_site_closes_a_connection() {
    let secured = Secured::start(1).await;
    let (alice, ci) =
        (Visitor::logged_in(&secured, "alice").await, Visitor::logged_in(&secured, "ci").await);
    let _idle = secured.session(FrontEnd::Native, "ci").await;
    let listed = alice.get("clients").await;
    let is_idle =
        |it: &&Value| it["client"]["user"] == "ci" && it["client"]["protocol"] == "native";
    let id = &listed["clients"].as_array().unwrap().iter().find(is_idle).unwrap()["client"]["id"];
    let request = format!("DELETE /api/client?node=1&id={id}");
    for refused in [&ci, &alice.with("origin", "http://elsewhere.test")] {
        assert_eq!(refused.status(&request, b"").await, 403);
    }
    assert_eq!(alice.json(&request, b"").await["was_open"], true);
    assert_eq!(ci.status("GET /api/events", b"").await, 403);
    assert_ne!(alice.get("events").await["total"], 0);
    assert_eq!(ci.get("limits").await["total"], 0);
}
