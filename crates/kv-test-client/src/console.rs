//! A client of the routes behind the web console.

use std::{fmt::Write as _, sync::Arc};

use kv_types::Revision;
use raft_rpc::Connector;
use serde_json::{Value, json};

use crate::{HttpResponse, in_time};

/// A client that sends the headers that the page would.
#[derive(Clone)]
pub struct Visitor {
    connector: Arc<dyn Connector>,
    address: String,
    pub headers: Vec<(&'static str, String)>,
}

impl Visitor {
    pub fn new(connector: Arc<dyn Connector>, address: String) -> Self {
        let headers = vec![("host", address.clone()), ("origin", format!("http://{address}"))];
        Self { connector, address, headers }
    }

    /// Returns a visitor who sends another value for a header, or none if it is empty.
    pub fn with(&self, name: &'static str, value: &str) -> Self {
        let mut other = self.clone();
        other.headers.retain(|(existing, _)| *existing != name);
        other.headers.extend((!value.is_empty()).then(|| (name, value.to_owned())));
        other
    }

    pub async fn response(&self, request: &str, body: &[u8]) -> HttpResponse {
        let mut head = format!("{request} HTTP/1.1\r\n");
        self.headers.iter().for_each(|(name, value)| write!(head, "{name}: {value}\r\n").unwrap());
        in_time(HttpResponse::to(&*self.connector, &self.address, &head, body)).await
    }

    pub async fn status(&self, request: &str, body: &[u8]) -> u16 {
        self.response(request, body).await.status
    }

    pub async fn json(&self, request: &str, body: &[u8]) -> Value {
        let mut response = self.response(request, body).await;
        let text = response.text().await;
        assert_eq!(response.status, 200, "{request}: {text}");
        serde_json::from_str(&text).unwrap()
    }

    pub async fn get(&self, route: &str) -> Value {
        self.json(&format!("GET /api/{route}"), b"").await
    }

    /// Returns the revision of the write.
    pub async fn put(&self, key: &str, seen: Revision, value: &[u8]) -> Revision {
        let written = self.json(&format!("PUT /api/key?key={key}&revision={seen}"), value).await;
        Revision(written["revision"].as_u64().unwrap())
    }

    /// Follows `next` to the end. Returns the items in the field `list`, and the number of pages.
    pub async fn all(&self, route: &str, list: &str) -> (Vec<Value>, usize) {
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
    pub async fn tree(&self, prefix: &str) -> Vec<String> {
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
pub fn decode(value: &Value) -> Vec<u8> {
    let request: etcd_wire::messages::PutRequest =
        serde_json::from_value(json!({ "value": value.as_str().unwrap() })).unwrap();
    request.value.into()
}

pub fn text(value: &Value) -> String {
    decode(value).escape_ascii().to_string()
}

pub fn fields(items: &[Value], pointer: &str) -> Value {
    items.iter().map(|item| item.pointer(pointer).unwrap().clone()).collect()
}
