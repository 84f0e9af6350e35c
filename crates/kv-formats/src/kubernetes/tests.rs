//! Tests on objects that are encoded here. `tests/kubernetes/undo` reads those of a real API server.

use super::*;

fn varint(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(u8::try_from(number & 0x7f).unwrap() | 0x80);
        number >>= 7;
    }
    [bytes, vec![u8::try_from(number).unwrap()]].concat()
}

fn field(number: usize, value: impl AsRef<[u8]>) -> Vec<u8> {
    [varint(number << 3 | 2), varint(value.as_ref().len()), value.as_ref().to_vec()].concat()
}

fn nested(number: usize, fields: &[Vec<u8>]) -> Vec<u8> {
    field(number, fields.concat())
}

fn int(number: usize, value: usize) -> Vec<u8> {
    [varint(number << 3), varint(value)].concat()
}

fn pair(number: usize, key: &str, value: impl AsRef<[u8]>) -> Vec<u8> {
    nested(number, &[field(1, key), field(2, value)])
}

fn stored(api_version: &str, kind: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    [b"k8s\0".to_vec(), pair(1, api_version, kind), nested(2, fields)].concat()
}

fn pod(image: &str) -> Vec<u8> {
    let metadata = [
        field(1, "web"),
        field(2, ""),
        field(3, "shop"),
        nested(8, &[int(1, 86_400)]),
        pair(11, "app", ""),
    ];
    let limits = nested(8, &[pair(1, "cpu", field(1, "500m"))]);
    let container = [
        field(1, "app"),
        field(2, image),
        field(4, "a\nb\n"),
        field(4, "\x1b"),
        limits,
        int(16, 1),
    ];
    stored(
        "v1",
        "Pod",
        &[nested(1, &metadata), nested(2, &[nested(2, &container), field(999, int(1, 7))])],
    )
}

fn secret(password: &str) -> Vec<u8> {
    let metadata = nested(1, &[field(1, "db"), pair(12, "applied", password)]);
    stored(
        "v1",
        "Secret",
        &[metadata, pair(2, "password", password), field(3, "Opaque"), field(99, password)],
    )
}

fn text(value: &[u8], secrets: Secrets) -> String {
    Object::of(value).unwrap().text(secrets)
}

#[test]
fn fields_have_names_or_numbers() {
    let expected = r#"apiVersion: v1
kind: Pod
metadata:
  name: web
  namespace: shop
  creationTimestamp: 1970-01-02T00:00:00Z
  labels:
    app: ""
spec:
  containers:
    - name: app
      image: nginx
      args:
        - |
          a
          b
        - "\u{1b}"
      resources:
        limits:
          cpu: 500m
      stdin: true
  999:
    1: 7"#;
    assert_eq!(text(&pod("nginx"), Secrets::Masked), expected);
    assert_eq!(Object::of(&pod("nginx")).unwrap().summary(), "Pod shop/web");
    let unknown = stored("x/v9", "Thing", &[nested(1, &[field(1, "a")]), field(2, "b")]);
    assert!(text(&unknown, Secrets::Masked).ends_with("metadata:\n  name: a\n2: b"));
}

#[test]
fn secrets_are_masked_everywhere() {
    let old = secret("hunter\n1");
    let masked = text(&old, Secrets::Masked);
    assert!(
        !masked.contains("hunter") && masked.contains("password: (8 bytes, masked)"),
        "{masked}"
    );
    assert_eq!(text(&old, Secrets::Shown).matches("hunter").count(), 3);
}

#[test]
fn secrets_in_json_are_masked() {
    let secret = |data: &str| {
        let metadata = format!(r#"{{"name":"db","annotations":{{"applied":"{data}"}}}}"#);
        format!(
            r#"{{"kind":"Secret","apiVersion":"v1","metadata":{metadata},"data":{{"key":"{data}"}}}}"#
        )
    };
    let old = secret("aHVudGVyMQ==");
    let old_object = Object::of(old.as_bytes()).unwrap();
    assert_eq!(old_object.summary(), "Secret db");
    let cut = text(&old.as_bytes()[..old.len() - 1], Secrets::Masked);
    let masked = format!("{}{cut}", old_object.text(Secrets::Masked));
    assert!(!masked.contains("aHVu") && masked.contains("key: (12 bytes, masked)"), "{masked}");
    assert_eq!(old_object.text(Secrets::Shown).matches("aHVudGVyMQ==").count(), 2);
}

#[test]
fn manifests_of_secrets_are_masked() {
    let json = r#"{ "apiVersion": "v1", "data": {"a": "c2VjcmV0"}, "kind": "Secret", "metadata": {"name": "db"} }"#;
    let list = format!(r#"{{"apiVersion": "v1", "items": [{json}], "kind": "List"}}"#);
    let yaml = "---\r\napiVersion: v1\r\ndata:\r\n  a: c2VjcmV0\r\nkind: 'Secret' # db\r\n";
    let yaml_list = "apiVersion: v1\nitems:\n- apiVersion: v1\n  data:\n    a: c2VjcmV0\n  kind: Secret\nkind: List\n";
    for (manifest, summary) in [
        (json, "Secret db"),
        (&list, "List with a Secret"),
        (yaml, "Secret in YAML"),
        (yaml_list, "Secret in YAML"),
    ] {
        let object = Object::of(manifest.as_bytes()).unwrap();
        assert_eq!((object.is_secret(), &*object.summary()), (true, summary));
        assert!(!object.text(Secrets::Masked).contains("c2Vj"), "{manifest}");
        assert!(object.text(Secrets::Shown).contains("c2VjcmV0"), "{manifest}");
    }
    for other in [r#"{"kind": "Secret"}"#, "apiVersion: v1\nkind: Pod\nref:\n  kind: Secret\n"] {
        assert!(Object::of(other.as_bytes()).is_none(), "{other}");
    }
}

#[test]
fn encrypted_values_are_labelled() {
    let value = b"k8s:enc:aescbc:v1:key1:\xff:\0";
    assert_eq!(text(value, Secrets::Shown), "encrypted by Kubernetes (aescbc, key key1, 26 bytes)");
    for other in [&b"k8s"[..], b"k8s\0", b"k8s:enc:a", b"{}"] {
        assert!(Object::of(other).is_none());
    }
}

#[test]
fn damage_and_excess_are_harmless() {
    let whole = pod("nginx");
    for (at, byte) in
        (0..whole.len()).flat_map(|at| [0, 1, 0x7f, 0x80, 0xff].map(|byte| (at, byte)))
    {
        let mut damaged = whole.clone();
        *damaged.get_mut(at).unwrap() = byte;
        assert!(Object::of(&damaged).is_none_or(|it| !it.text(Secrets::Masked).is_empty()));
    }
    let wide = stored("v1", "Pod", &[int(9, 1).repeat(100_000)]);
    assert!(text(&wide, Secrets::Masked).ends_with("too complex to show"));
    let deep = stored("v1", "Pod", &[(0..2_000).fold(int(1, 1), |inner, _| field(9, inner))]);
    assert!(text(&deep, Secrets::Masked).len() < 5 * deep.len());
}
