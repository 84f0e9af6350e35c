//! The harness for whole-cluster tests.

pub mod cluster;
pub mod keys;
pub mod mount;
pub mod network;
pub mod process;
pub mod releases;
pub mod shim;

/// Compiles the Rust example in the repository's README.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;

/// Returns the Secret `db` with a short password, as kube-apiserver stores it.
#[must_use]
pub fn kubernetes_secret(password: &str) -> Vec<u8> {
    let field = |number: u8, value: &[u8]| {
        [&[number << 3 | 2, u8::try_from(value.len()).unwrap()], value].concat()
    };
    let pair =
        |first: &str, second: &str| [field(1, first.as_ref()), field(2, second.as_ref())].concat();
    let object = [field(1, &field(1, b"db")), field(2, &pair("password", password))].concat();
    [b"k8s\0".to_vec(), field(1, &pair("v1", "Secret")), field(2, &object)].concat()
}
