//! `kvctl tls` without a running cluster.

use std::{fs, process::Command};

use kv_client::tls::Identity;
use raft_rpc::tls::Holder;
use tests::{process::run, programs};

use crate::{
    pki::{CA, Pki, borrowed},
    tls::words,
};

fn tls(pki: &Pki, line: &str) -> Result<String, String> {
    let output = run(&programs!().kvctl, &borrowed(&pki.arguments(&format!("tls {line}"))));
    if output.status.success() { Ok(words(&output)) } else { Err(words(&output)) }
}

fn read(pki: &Pki, name: &str) -> Identity {
    let [cert, key] = ["pem", "key"].map(|ending| pki.file(&format!("{name}.{ending}")));
    Identity::read(cert.as_ref(), key.as_ref()).unwrap()
}

#[test]
#[ignore = "needs openssl"]
fn init_works_offline_and_node_adds_addresses() {
    let root = tempfile::tempdir().unwrap();
    let pki = Pki::new(root.path());
    let hosts = |name: &str| read(&pki, &format!("new/node-{name}")).certificate().hosts.join(" ");
    assert!(tls(&pki, "init --dir @new --host a..b").unwrap_err().contains("no host name"));
    let cluster = "1=a.test:1/[::1]:2,b=https://b.test:1,b=https://c.test:1";
    tls(&pki, &format!("init --dir @new --cluster {cluster} --host *.kv.test")).unwrap();
    assert_eq!(["1", "b", "shared"].map(hosts), ["::1 a.test", "b.test c.test", "*.kv.test"]);
    assert_eq!(read(&pki, "new/node-b").holder, None);
    tls(&pki, "node 1 --dir @new --address d.test").unwrap();
    tls(&pki, "node b --dir @new --address d.test --replace").unwrap();
    assert_eq!(["1", "b"].map(hosts), ["::1 a.test d.test", "d.test"]);

    for name in ["system:node/é".to_owned(), "../x".to_owned(), "é".repeat(100)] {
        let made = tls(&pki, &format!("user {name} --dir @new")).unwrap();
        let file = made.lines().next().unwrap().strip_prefix(&pki.file("new/user-")).unwrap();
        let identity = read(&pki, &format!("new/user-{}", file.strip_suffix(".pem").unwrap()));
        assert_eq!(identity.holder, Some(Holder::User(name)));
    }
}

#[test]
fn files_that_the_options_name_can_be_created() {
    let root = tempfile::tempdir().unwrap();
    let kvctl = |line: &str| {
        let options =
            "--tls-ca certs/ca.pem --tls-cert certs/user-a.pem --tls-key certs/user-a.key";
        let mut command = Command::new(&programs!().kvctl);
        command.args(options.split(' ').chain(line.split(' '))).current_dir(&root);
        words(&command.output().unwrap())
    };
    assert!(kvctl("tls status").contains("No such file"), "a command that connects needs them");
    kvctl("tls init --host a.test");
    kvctl("tls node 1 --address a.test");
    let made = kvctl("tls user a");
    for file in ["ca.pem", "node-1.pem", "user-a.pem", "user-a.key"] {
        assert!(root.path().join("certs").join(file).exists(), "{file}: {made}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn foreign_ca_signs_or_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let pki = Pki::new(root.path());
    for key in [
        "ecparam -name secp384r1 -genkey -out ca.key",
        "genrsa -traditional -out ca.key 2048",
        "genpkey -algorithm RSA -out ca.key",
    ] {
        pki.openssl(key);
        assert!(tls(&pki, "node 1 --dir @").unwrap_err().contains("does not belong"), "{key}");
        pki.issue("ca", "ca", CA);
        tls(&pki, "node 1 --dir @ --address a.test").unwrap();
        pki.openssl("verify -CAfile ca.pem node-1.pem");
    }
    pki.issue("ca", "ca", &format!("{CA}\nnameConstraints=permitted;DNS:b.test"));
    assert!(tls(&pki, "node 1 --dir @").unwrap_err().contains("cannot sign with this CA"));
    fs::remove_file(pki.file("ca.key")).unwrap();
    assert!(tls(&pki, "init --host a --dir @").unwrap_err().contains("an authority already"));
}
