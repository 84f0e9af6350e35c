//! An older program rewrites the values of a newer one.

use std::collections::{BTreeMap, HashSet};

use kv_client::ErrorKind;
use kv_client::typed::{Codec, CodecError, Json};
use kv_testbed::run;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Account {
    logins: u32,
}

#[test]
fn every_read_modify_write_keeps_unknown_fields() {
    run(async |kv| {
        let accounts = kv.keyspace::<String, Account>("accounts/");
        let next = |old: Option<Account>| Account { logins: old.unwrap_or_default().logins + 1 };
        kv.put("accounts/ci", r#"{"logins":0,"suspended":true}"#).await?;

        let updated = accounts.update("ci", next).await?;
        accounts.replace(&updated, &next(Some(updated.value.clone()))).await?.applied()?;
        let found = accounts.get("ci").await?.ok_or("it exists")?;
        accounts.replace(&found, &next(Some(found.value.clone()))).await?.applied()?;
        let cached = accounts.cache().await?.get("ci")?.ok_or("it exists")?;
        accounts.replace(&cached, &next(Some(cached.value.clone()))).await?.applied()?;
        assert!(!accounts.replace(&cached, &cached.value).await?.is_applied());
        kv.transact(async |attempt| {
            let mut accounts = attempt.typed(&accounts);
            let listed = accounts.list().await?.remove(0).value;
            accounts.put("ci", &next(Some(listed)))?;
            let again = accounts.get("ci").await?;
            accounts.put("ci", &next(again))
        })
        .await?;
        let stored = kv.get("accounts/ci").await?.ok_or("it exists")?.value;
        assert_eq!(stored, r#"{"logins":6,"suspended":true}"#);
        Ok(())
    });
}

#[test]
fn transaction_can_repair_a_malformed_value() {
    run(async |kv| {
        let accounts = kv.keyspace::<String, Account>("accounts/");
        kv.put("accounts/ci", "{typo").await?;
        kv.transact(async |attempt| {
            assert!(attempt.typed(&accounts).get("ci").await.is_err());
            attempt.typed(&accounts).put("ci", &Account::default())
        })
        .await?;
        assert!(accounts.get("ci").await?.is_some());
        Ok(())
    });
}

#[test]
fn codec_that_cannot_keep_unknown_fields_refuses() {
    #[derive(prost::Message)]
    struct Job {
        #[prost(uint32, tag = "1")]
        attempts: u32,
    }
    struct Protobuf;
    impl Codec<Job> for Protobuf {
        fn encode(&self, job: &Job) -> Result<Vec<u8>, CodecError> {
            Ok(prost::Message::encode_to_vec(job))
        }

        fn decode(&self, bytes: &[u8]) -> Result<Job, CodecError> {
            Ok(prost::Message::decode(bytes)?)
        }
    }
    run(async |kv| {
        let jobs = kv.keyspace_with::<String, Job>("jobs/", Protobuf);
        // The second has a field 2.
        kv.put_many([("jobs/old", &[8_u8, 1][..]), ("jobs/new", &[8, 1, 16, 1])]).await?;
        jobs.update("old", |_old| Job { attempts: 2 }).await?;
        let error =
            jobs.update("new", |_old| Job { attempts: 2 }).await.expect_err("it would lose one");
        assert_eq!((error.kind(), error.is_retryable()), (ErrorKind::BadInput, false));
        jobs.discarding_unknown().update("new", |_old| Job { attempts: 2 }).await?;
        Ok(())
    });
}

/// Returns what is stored after `edit`, or the field for which the write is refused.
fn rewritten<V: Serialize + DeserializeOwned>(stored: &str, edit: impl FnOnce(&mut V)) -> String {
    let mut value = serde_json::from_str(stored).expect("it can be decoded");
    edit(&mut value);
    match Json.rewrite(stored.as_bytes(), &value) {
        Ok(json) => String::from_utf8(json).expect("it is text"),
        Err(error) => {
            format!("refused {}", error.to_string().split('"').nth(1).unwrap_or_default())
        }
    }
}

#[test]
fn nested_fields_are_kept_exactly_until_their_owner_is_removed() {
    let stored =
        r#"{"a":{"logins":1,"id":123456789012345678901234567890.10},"b":{"logins":2,"x":[{}]}}"#;
    let edited = rewritten(stored, |all: &mut BTreeMap<String, Account>| {
        all.remove("b");
        all.insert("a".into(), Account { logins: 3 });
    });
    assert_eq!(edited, r#"{"a":{"logins":3,"id":123456789012345678901234567890.10}}"#);
    assert_eq!(rewritten(r#"{"logins":1,"x":1}"#, |it: &mut Option<Account>| *it = None), "null");
}

#[derive(Clone, Serialize, Deserialize)]
struct Item {
    id: u8,
    n: u8,
}

/// Abbreviates each item as its two numbers.
fn brief(json: &str) -> String {
    json.replace(r#""id":"#, "").replace(r#","n":"#, ".").replace('"', "")
}

#[test]
fn object_that_moves_keeps_its_fields_or_the_write_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct Board {
        open: BTreeMap<String, Item>,
        running: Option<Item>,
        done: Vec<Item>,
    }
    let stored = r#"{"open":{"a":{"id":1,"n":0,"x":7}},"running":null,"done":[]}"#;
    let edit = |edit: fn(&mut Board, Item)| {
        brief(&rewritten(stored, |it: &mut Board| {
            let item = it.open.remove("a").expect("it is stored");
            edit(it, item);
        }))
    };
    assert_eq!(edit(|it, item| it.done.push(item)), "{open:{},running:null,done:[{1.0,x:7}]}");
    assert_eq!(edit(|it, item| it.running = Some(item)), "{open:{},running:{1.0,x:7},done:[]}");
    assert_eq!(
        edit(|it, item| _ = it.open.insert("b".into(), item)),
        "{open:{b:{1.0,x:7}},running:null,done:[]}"
    );
    assert_eq!(edit(|_it, _item| {}), "{open:{},running:null,done:[]}");
    assert_eq!(edit(|it, item| it.done.push(Item { n: 1, ..item })), "refused x");
}

#[test]
fn items_of_a_list_keep_their_own_fields_or_the_write_is_refused() {
    const NEW: Item = Item { id: 9, n: 9 };
    let edit = |edit: fn(&mut Vec<Item>)| {
        brief(&rewritten(r#"[{"id":1,"n":0,"x":"a"},{"id":2,"n":0,"x":"b"}]"#, edit))
    };
    assert_eq!(edit(|it| it.reverse()), "[{2.0,x:b},{1.0,x:a}]");
    assert_eq!(edit(|it| _ = it.remove(0)), "[{2.0,x:b}]");
    assert_eq!(edit(|it| it.insert(0, NEW)), "[{9.9},{1.0,x:a},{2.0,x:b}]");
    assert_eq!(edit(|it| it.iter_mut().for_each(|it| it.n = 5)), "[{1.5,x:a},{2.5,x:b}]");
    assert_eq!(edit(|it| it[1] = NEW), "refused x");
    assert_eq!(edit(|it| *it = vec![NEW]), "refused x");
    assert_eq!(edit(|it| *it = vec![it[1].clone(), NEW]), "refused x");
    // Without unknown fields, any edit is fine.
    let replaced =
        rewritten(r#"[ {"logins":1}, {"logins":2,"x":null} ]"#, |it: &mut Vec<Account>| {
            *it = vec![Account { logins: 5 }];
        });
    assert_eq!(replaced, r#"[{"logins":5}]"#);
}

#[test]
fn items_of_a_set_never_get_the_fields_of_another() {
    #[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    struct Member {
        id: u8,
    }
    let stored = r#"[{"id":2,"x":"two"},{"id":1,"x":"one"}]"#;
    let edited =
        rewritten(stored, |it: &mut std::collections::BTreeSet<Member>| _ = it.pop_first());
    assert_eq!(edited, "refused x");
}

#[test]
fn alias_is_not_mistaken_for_an_unknown_field() {
    #[derive(Serialize, Deserialize)]
    struct Renamed {
        #[serde(alias = "user")]
        owner: Account,
        #[serde(default, skip_serializing_if = "HashSet::is_empty")]
        tags: HashSet<u8>,
    }
    let stored = r#"{"user":{"logins":1},"x":1,"tags":[1,2,3,4,5,6]}"#;
    let edited = rewritten(stored, |it: &mut Renamed| it.owner.logins = 2);
    assert!(
        edited.starts_with(r#"{"owner":{"logins":2},"tags":["#) && edited.ends_with(r#"],"x":1}"#),
        "{edited}"
    );
    assert_eq!(
        rewritten(stored, |it: &mut Renamed| it.tags.clear()),
        r#"{"owner":{"logins":1},"x":1}"#
    );
    assert_eq!(rewritten(r#"{"user":{"logins":1,"y":1}}"#, |_: &mut Renamed| {}), "refused y");
}

#[test]
fn flattened_and_tagged_types_and_catch_all_variants_lose_nothing() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Task {
        Mail {
            #[serde(flatten)]
            account: Account,
            state: State,
            share: f32,
        },
    }
    #[derive(Serialize, Deserialize)]
    enum State {
        #[serde(other)]
        Unknown,
    }
    let stored = r#"{"type":"Mail","logins":1,"state":"Paused","share":0.123456789012,"x":1}"#;
    let edited = rewritten(stored, |Task::Mail { account, .. }: &mut Task| account.logins = 2);
    assert_eq!(edited, stored.replace(r#""logins":1"#, r#""logins":2"#));
}

#[test]
fn stored_value_that_would_change_the_meaning_is_not_kept() {
    /// Version 1 has seconds, and version 2 milliseconds.
    #[derive(Serialize, Deserialize)]
    struct Stored {
        version: u8,
        time: u32,
    }
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(from = "Stored", into = "Stored")]
    struct Millis(u32);
    impl From<Stored> for Millis {
        fn from(stored: Stored) -> Self {
            Self(stored.time * if stored.version == 1 { 1_000 } else { 1 })
        }
    }
    impl From<Millis> for Stored {
        fn from(Millis(time): Millis) -> Self {
            Self { version: 2, time }
        }
    }
    let edited = rewritten(r#"{"version":1,"time":5,"x":1}"#, |it: &mut Millis| it.0 += 1);
    assert_eq!(edited, r#"{"version":2,"time":5001,"x":1}"#);
}

#[test]
fn number_of_differences_to_try_is_limited() {
    #[derive(Serialize, Deserialize)]
    struct Renamed {
        #[serde(alias = "old")]
        new: u8,
    }
    let is_refused = |first: &str, count: u32| {
        let unknown: String = (0..count).map(|it| format!(r#","x{it}":1"#)).collect();
        rewritten(&format!(r#"{{"{first}":1{unknown}}}"#), |_: &mut Renamed| {})
            .starts_with("refused")
    };
    assert_eq!(
        [is_refused("new", 1_000), is_refused("old", 255), is_refused("old", 256)],
        [false, false, true]
    );
}
