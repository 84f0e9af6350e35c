//! The routes behind the web console, without a browser.

use std::{sync::Arc, time::Duration};

use kv_client::{admin::Permission, prefix};
use kv_test_client::{
    FrontEnd, Op, Session, Visitor,
    console::{decode, fields, text},
};
use kv_testbed::{Cluster, Setup, eventually};
use kv_types::{AccessChange, AdminRequest, LeaseId, Request, Revision};
use serde_json::{Value, json};

use crate::{
    native::other_than,
    secured::{QUOTA_BYTES, Secured},
};

fn visit(cluster: &Cluster, id: u64) -> Visitor {
    Visitor::new(Arc::clone(cluster.connector()), cluster.endpoint(id))
}

async fn log_in(secured: &Secured<'_>, user: &str) -> Visitor {
    let token = secured.session(FrontEnd::Console, user).await.token;
    Visitor::new(secured.connector(), secured.endpoint())
        .with("cookie", &format!("kv-token={token}"))
}

#[test]
fn edits_go_through_the_pipeline() {
    Secured::run(3, async |secured| {
        let ci = log_in(&secured, "ci").await;

        let (key, value) = ("app/%3Cb%3E%FF%00+", b"<script>\r\n\xff\0");
        let created = ci.put(key, Revision::ZERO, value).await;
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
            assert_eq!(
                ci.status(&format!("{method} /api/key?key=other&revision=0"), b"").await,
                403
            );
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
        eventually(async || {
            filled += 1;
            drop(root.run(Op::Put(&format!("fill/{filled}"), QUOTA_BYTES / 2)).await);
            let request = format!("PUT /api/key?key=app/{filled}&revision=0");
            let status = ci.status(&request, b"more").await;
            if status == 507 { Ok(()) } else { Err(format!("status {status}")) }
        })
        .await;
        ci.json(&edit("DELETE", &format!("&revision={updated}")), b"").await;

        let (history, _pages) = ci.all(&format!("history?key={key}"), "revisions").await;
        assert_eq!(fields(&history, "/kind"), json!(["deleted", "updated", "created"]));
        assert_eq!(fields(&history, "/stamp/user"), json!(["ci", "ci", "ci"]));
        assert!(history.iter().all(|it| it["stamp"]["unix_ms"].is_u64()), "{history:?}");
    });
}

#[test]
fn undo_does_what_it_has_shown_or_nothing() {
    Setup::nodes(1).operate(|it| it.http_anonymous_edit = true).run(async |cluster| {
        let (kv, visitor) = (cluster.client(), visit(cluster, 1));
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
        assert_eq!([&plan["changed_later"], &plan["owned"]], [1, 1]);

        let whole = |plan: &Value| format!("POST /api/{route}&revision={}", plan["revision"]);
        assert_eq!(text(&plan["split"]["key"]), "a/later");
        assert_eq!(visitor.status(&whole(&plan), b"").await, 400);
        let undo = |plan: &Value| format!("{}&partial=yes", whole(plan));
        assert_eq!(
            visitor.with("origin", "http://other.example").status(&undo(&plan), b"").await,
            403
        );
        kv.put("a/created", "3").await.unwrap();
        let before = all().await;
        assert_eq!(visitor.status(&undo(&plan), b"").await, 409);
        assert_eq!(all().await, before);
        let plan = visitor.get(&route).await;
        visitor.json(&undo(&plan), b"").await;
        let expected =
            ["a/created=3", "a/deleted=1", "a/later=3", "a/leased=2", "a/updated=1", "b=2"];
        assert_eq!(all().await, expected);
        assert_eq!(visitor.status(&undo(&plan), b"").await, 409, "it runs only once");

        kv.put_many((0..1_001).map(|at| (format!("a/{at}"), ""))).await.unwrap();
        let mut refused =
            visitor.response(&format!("GET /api/undo?prefix=a/&after={after}"), b"").await;
        assert!(refused.text().await.contains("use `kvctl revert`"));
    });
}

#[test]
fn undo_keeps_the_expiry_and_needs_a_selection() {
    Setup::nodes(1).operate(|it| it.http_anonymous_edit = true).run(async |cluster| {
        let (kv, visitor) = (cluster.client(), visit(cluster, 1));
        let lease = kv.lease(Duration::from_secs(600)).await.unwrap();
        let after = kv.put("k", "old").lease(&lease).await.unwrap().revision;
        let undo = async |selection: &str| {
            let now = visitor.get("session").await["revision"].clone();
            let period = format!("after={after}&upto={now}&revision={now}");
            visitor.status(&format!("POST /api/undo?{selection}&{period}"), b"").await
        };
        let stored = async || kv.get("k").await.unwrap().map(|it| (it.value, it.lease));
        assert_eq!(undo("key=k").await, 400, "there is nothing to undo");

        kv.put("k", "new").await.unwrap();
        for everything in ["", "prefix=", "key="] {
            assert_eq!(undo(everything).await, 400, "{everything}");
        }
        assert_eq!(undo("prefix=&all=yes").await, 200);
        assert_eq!(stored().await, Some(("old".into(), lease.id())));

        let other = kv.lease(Duration::from_secs(600)).await.unwrap();
        kv.put("k", "new").lease(&other).await.unwrap();
        assert_eq!((undo("key=k").await, undo("key=k&owned=yes").await), (400, 200));
        assert_eq!(stored().await, Some(("old".into(), other.id())));

        kv.put("k", "new").await.unwrap();
        lease.revoke().await.unwrap();
        assert_eq!(undo("key=k&steps=1").await, 409, "the lease has ended since the preview");
        assert_eq!((undo("key=k").await, undo("key=k&permanent=yes").await), (400, 200));
        assert_eq!(stored().await, Some(("old".into(), LeaseId::NONE)));
    });
}

#[test]
fn keys_that_would_be_gone_anyway_split_no_undo() {
    Setup::nodes(1).run(async |cluster| {
        let (kv, visitor) = (cluster.client(), visit(cluster, 1));
        let _held = kv.etcd_lock("a/job").acquire().await.unwrap();
        let lease = kv.lease(Duration::from_secs(600)).await.unwrap();
        for key in ["a/gone", "a/worker"] {
            kv.put(key, "1").lease(&lease).await.unwrap();
        }
        let after = kv.put("a/config", "1").await.unwrap().revision;
        kv.delete(prefix("a/")).await.unwrap();
        lease.revoke().await.unwrap();
        kv.put("a/worker", "2").ttl(Duration::from_secs(600)).await.unwrap();
        let plan = visitor.get(&format!("undo?prefix=a/&after={after}")).await;
        assert_eq!([&plan["locks"], &plan["expired"], &plan["owned"]], [1, 1, 1]);
        assert_eq!(plan["split"], Value::Null);
    });
}

#[test]
fn a_node_without_a_leader_shows_its_own_copy() {
    Setup::nodes(2).run(async |cluster| {
        let leader = cluster.leader().await;
        let (follower, kv) = (other_than(leader), cluster.client());
        let visitor = visit(cluster, follower);
        kv.put("a/b", "1").await.unwrap();
        assert_eq!(visitor.get("key?key=a/b").await["is_stale"], false);
        cluster.kill(leader);
        kv_testbed::until("no leader", async || {
            cluster.parts(follower).consensus.role().leader.is_none()
        })
        .await;
        for route in ["tree", "count", "keys", "search", "key", "history", "changes", "space"] {
            assert_eq!(visitor.get(&format!("{route}?key=a/b")).await["is_stale"], true, "{route}");
        }
        assert_eq!(text(&visitor.get("key?key=a/b").await["item"]["value"]), "1");
    });
}

#[test]
fn other_sites_cannot_use_ambient_credentials() {
    Secured::run(1, async |secured| {
        let by_cookie = log_in(&secured, "ci").await;
        let by_password = by_cookie.with("cookie", "").with("authorization", "Basic Y2k6Y2k=");
        let by_certificate = Visitor::new(secured.connector_of("ci"), secured.endpoint());
        for (number, own) in [by_cookie, by_password, by_certificate].iter().enumerate() {
            let key = format!("app/{number}");
            let revision = own.put(&key, Revision::ZERO, b"mine").await;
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
    });
}

#[test]
fn visitors_see_only_what_they_may_read() {
    Secured::run(1, async |mut secured| {
        for key in ["app/a", "app/b/c", "secret/a", "team/blue/a", "team/red/a", "team/red/b"] {
            secured.root.run(Op::Put(key, 1)).await.unwrap();
        }
        let (role, permission) = ("app".to_owned(), Permission::Read(prefix("team/red/")));
        secured.root.change_access(AccessChange::Allow { role, permission }).await;
        let ci = log_in(&secured, "ci").await;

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
        let routes =
            ["tree", "count", "keys", "changes", "key", "history", "space", "export", "undo"];
        for route in routes.into_iter().chain(["diff", "access", "backups"]) {
            let request =
                format!("GET /api/{route}?prefix=secret/&key=secret/a&revision=2&after=1&old=now");
            assert_eq!(ci.status(&request, b"").await, 403, "{route}");
            assert_eq!(ci.with("cookie", "").status(&request, b"").await, 401, "{route}");
        }
        assert_eq!(ci.status("POST /api/yaml?key=app/a", b"a: [\xff").await, 200);
        assert_eq!(ci.status("POST /api/yaml?key=team/red/a", b"a: 1").await, 403);
        assert_eq!(ci.status("POST /api/diff?key=app/a&old=now", b"draft").await, 200);
        assert_eq!(ci.status("POST /api/diff?key=team/red/a&old=now", b"draft").await, 403);
        let session = ci.get("session").await;
        assert_eq!((&session["user"], &session["may_operate"]), (&json!("ci"), &json!(false)));
    });
}

#[test]
fn slow_requests_hide_keys_from_operators() {
    Setup::nodes(1).operate(|it| it.slow = Duration::from_millis(1)).run(async |cluster| {
        let (kv, anonymous) = (cluster.client(), visit(cluster, 1));
        cluster.disk(1).set_sync_time(Duration::from_millis(5));
        eventually(async || {
            kv.put("secret/key", vec![0; 500_000]).await.unwrap();
            let node = anonymous.json("GET /node.json", b"").await;
            let is_listed = node["slow_requests"][0]["key"] == "secret/key"
                && node["figures"]["load"]["prefixes"][0]["name"] == "secret/"
                && node["data_bytes"].is_u64();
            if is_listed { Ok(()) } else { Err(node.to_string()) }
        })
        .await;
        assert!(anonymous.json("GET /cluster.json", b"").await.to_string().contains("secret/key"));

        let access = kv.access();
        access.add_user("alice", kv_client::admin::Secret::Key("alice".to_owned())).await.unwrap();
        access.grant("alice", "root").await.unwrap();
        access.grant("anonymous", "operator").await.unwrap();
        let connector = Arc::clone(cluster.connector());
        let native = Session::connect(FrontEnd::Native, connector, cluster.endpoint(1)).await;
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
    });
}

#[test]
fn without_users_editing_needs_the_setting() {
    Setup::nodes(1).run(async |cluster| {
        let (kv, visitor) = (cluster.client(), visit(cluster, 1));
        let revision = kv.put("a", "1").await.unwrap().revision;
        assert_eq!(visitor.get("session").await["may_edit"], false);
        for method in ["PUT", "DELETE"] {
            let request = format!("{method} /api/key?key=a&revision={revision}");
            let mut response = visitor.response(&request, b"").await;
            assert_eq!(response.status, 403);
            assert!(response.text().await.contains("http.anonymous-edit"));
        }
        assert_eq!(visitor.get("key?key=a").await["item"]["revision"], revision.0);
    });
}

#[test]
fn tree_pages_and_caps_counts() {
    Setup::nodes(1).run(async |cluster| {
        let (kv, visitor) = (cluster.client(), visit(cluster, 1));
        let large = (0..1_500).map(|it| format!("big/{it:04}"));
        let folders = (0..450).map(|it| format!("many/{:03}/{it}", it / 3));
        let odd = ["/", "//x", "a", "a/", "a/b", "a0", "z"].map(str::to_owned);
        kv.put_many(large.chain(folders).chain(odd).map(|key| (key, ""))).await.unwrap();

        assert_eq!(
            visitor.tree("").await,
            ["/=2", "a", "a/=2", "a0", "big/=1000+", "many/=450", "z"]
        );
        assert_eq!(visitor.tree("a/").await, ["", "b"]);
        assert_eq!(
            visitor.tree("many/").await,
            Vec::from_iter((0..150).map(|it| format!("{it:03}/=3")))
        );
        assert_eq!(
            visitor.tree("big/").await,
            Vec::from_iter((0..1_500).map(|it| format!("{it:04}")))
        );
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
    });
}

#[test]
fn history_pages_backward_without_gaps() {
    // Small pages make the walk shrink and grow its steps.
    Setup::nodes(1).configure(|it| it.limits.page_bytes = 64 << 10).run(async |cluster| {
        let (kv, visitor) = (cluster.client(), visit(cluster, 1));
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
        assert_eq!(
            until(newest["stamp"]["unix_ms"].as_u64().unwrap()).await["revisions"][0],
            *newest
        );
        assert_eq!(until(1).await["revisions"], json!([]));

        // The version that was current at the compaction revision remains.
        kv.cluster().compact(of_key[5] + 1).await.unwrap();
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
    });
}

#[test]
fn leases_and_locks_are_listed_and_edits_keep_leases() {
    Setup::nodes(1).operate(|it| it.http_anonymous_edit = true).run(async |cluster| {
        let (kv, visitor) = (cluster.client(), visit(cluster, 1));
        // JavaScript's numbers would round this id.
        let id = (1 << 62) + 1;
        let lease = kv.lease(Duration::from_secs(600)).id(LeaseId(id)).await.unwrap();
        let mut revision = 0;
        for number in 0..5 {
            revision =
                kv.put(format!("service/{number}"), "up").lease(&lease).await.unwrap().revision.0;
        }
        visitor.put("service/4", Revision(revision), b"draining").await;
        assert_eq!(kv.get("service/4").await.unwrap().unwrap().lease, LeaseId(id));

        let listed = &visitor.get("leases").await["leases"][0];
        assert_eq!(
            (&listed["id"], &listed["has_more_keys"]),
            (&json!(id.to_string()), &json!(true))
        );
        assert_eq!(
            visitor.get(&format!("lease?id={id}")).await["keys"].as_array().unwrap().len(),
            5
        );
        assert_eq!(visitor.status("GET /api/lease?id=7", b"").await, 404);

        let native = kv.lock("nightly").value("first").acquire().await.unwrap();
        let _etcd = kv.etcd_lock("other").acquire().await.unwrap();
        let _waiter = kv_runtime::spawn(kv.lock("nightly").value("second").acquire());
        let locks = eventually(async || {
            let locks = visitor.get("locks").await["locks"].take();
            if locks[0]["count"] == 2 { Ok(locks) } else { Err(locks.to_string()) }
        })
        .await;
        assert_eq!(fields(locks.as_array().unwrap(), "/kind"), json!(["native", "etcd"]));
        let holder = &locks[0]["clients"][0];
        assert_eq!(
            (text(&holder["preview"]), &holder["fence"]),
            ("first".into(), &json!(native.fence()))
        );
    });
}

#[test]
fn other_sites_cannot_use_a_certificate_through_etcds_api() {
    Secured::run_with(
        1,
        |it| it.etcd_cors = vec!["*".into()],
        async |secured| {
            let own = Visitor::new(secured.connector_of("alice"), secured.endpoint());
            let put = br#"{"key":"eA==","value":"eA=="}"#;
            let other = own.with("origin", "https://other.example");
            assert_eq!(other.status("POST /v3/kv/put", put).await, 403);
            assert_eq!(own.with("origin", "").status("POST /v3/kv/put", put).await, 200);
        },
    );
}

#[test]
fn logging_out_ends_only_that_login() {
    Secured::run(1, async |secured| {
        let (first, second) = (log_in(&secured, "ci").await, log_in(&secured, "alice").await);
        let read = "GET /api/keys?prefix=app/";
        assert_eq!(first.status(read, b"").await, 200);
        assert!(first.status("POST /logout", b"").await < 300);
        assert_eq!((first.status(read, b"").await, second.status(read, b"").await), (401, 200));
        let again = log_in(&secured, "ci").await;
        assert_eq!((first.status(read, b"").await, again.status(read, b"").await), (401, 200));
    });
}

#[test]
fn the_cookie_lasts_as_long_as_its_token() {
    Secured::run(1, async |secured| {
        let visitor = Visitor::new(secured.connector(), secured.endpoint());
        assert_eq!(visitor.get("session").await["accepts_passwords"], true);
        let form = visitor.with("content-type", "application/json");
        let head = form
            .response("POST /login", br#"{"user":"ci","secret":"ci"}"#)
            .await
            .head
            .to_lowercase();
        assert!(head.contains("kv-token=") && !head.contains("max-age"), "{head}");
    });
}

#[test]
fn only_an_operator_on_the_own_site_closes_a_connection() {
    Secured::run(1, async |secured| {
        let (alice, ci) = (log_in(&secured, "alice").await, log_in(&secured, "ci").await);
        let _idle = secured.session(FrontEnd::Native, "ci").await;
        let listed = alice.get("clients").await;
        let is_idle =
            |it: &&Value| it["client"]["user"] == "ci" && it["client"]["protocol"] == "native";
        let id =
            &listed["clients"].as_array().unwrap().iter().find(is_idle).unwrap()["client"]["id"];
        let request = format!("DELETE /api/client?node=1&id={id}");
        for refused in [&ci, &alice.with("origin", "http://elsewhere.test")] {
            assert_eq!(refused.status(&request, b"").await, 403);
        }
        assert_eq!(alice.json(&request, b"").await["was_open"], true);
        assert_eq!(ci.status("GET /api/events", b"").await, 403);
        assert_ne!(alice.get("events").await["total"], 0);
        assert_eq!(ci.get("limits").await["total"], 0);
    });
}

#[test]
fn objects_of_kubernetes_are_deleted_and_restored_one_by_one() {
    Setup::nodes(1).operate(|it| it.http_anonymous_edit = true).run(async |cluster| {
        let (kv, visitor) = (cluster.client(), visit(cluster, 1));
        for (name, owners) in [("claim", json!([{ "uid": "set" }])), ("set", json!([]))] {
            let metadata = json!({ "name": name, "uid": name, "ownerReferences": owners });
            kv.put(
                format!("/registry/things/{name}"),
                json!({ "kind": "K", "metadata": metadata }).to_string(),
            )
            .await
            .unwrap();
        }
        let after = kv.put("/registry/other", "").await.unwrap().revision;
        visitor.json(&format!("DELETE /api/keys?prefix=/registry/&revision={after}"), b"").await;
        let upto = kv.revision().await.unwrap();
        assert_eq!(upto, after + 3);
        visitor
            .json(
                &format!(
                    "POST /api/undo?prefix=/registry/&after={after}&upto={upto}&revision={upto}"
                ),
                b"",
            )
            .await;
        let items = kv.range(prefix("/registry/")).await.unwrap().items;
        assert_eq!(Vec::from_iter(items.iter().map(|it| it.mod_revision.since(upto))), [1, 3, 2]);
    });
}
