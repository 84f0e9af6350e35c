//! The warnings about open listeners, compared with what the listeners admit. Requires `curl`, `ip` and network namespaces.

use std::process::Command;

use kv_test_client::require;
use tests::programs;

use crate::tls::words;

/// Starts a node with the arguments, and prints the listeners that the log names, those that `doctor` names, and the client URLs
/// that serve a stranger. With `LOGINS`, it does so after authentication has been enabled, and a restart.
const SCRIPT: &str = r#"
ip link set lo up; ip addr add 10.0.0.1/32 dev lo
"$KVCTL" tls init --host 10.0.0.1 --host 127.0.0.1 > /dev/null 2>&1
start() {
    "$SERVER" etcd --data-dir data --advertise-client-urls https://10.0.0.1:2379 "$@" > log 2>&1 &
    until grep -qs 'ready to serve' log; do kill -0 $! || { cat log; exit 1; }; sleep 0.05; done
}
admin() { "$KVCTL" --endpoints unix:data/admin.sock --timeout 30s "$@"; }
addresses() { grep -oE '(10\.0\.0\.1|0\.0\.0\.0|\[::\]):23[0-9]+' | sed -E 's/.*://' | sort | xargs; }
start "$@"
if [ -n "$LOGINS" ]; then
    ETCDCTL_API=3; export ETCDCTL_API
    for step in 'user add root:secret' 'user grant-role root root' 'auth enable'; do etcdctl $step > /dev/null; done
    kill $!; wait; rm log; start "$@"
fi
logged=$(grep 'anyone who can reach' log | addresses)
# The advice is computed once a second, so it may lag behind the log.
for _ in $(seq 100); do
    advised=$(admin doctor -o plain 2>&1 | grep 'any client that can reach' | addresses)
    [ "$advised" = "$logged" ] && break; sleep 0.1
done
served=$(for url in http://10.0.0.1:2379 https://10.0.0.1:2379 http://10.0.0.1:2378; do
    curl -sfk -m 30 --noproxy '*' -o /dev/null -d '{"key":"YQ=="}' "$url/v3/kv/range" && echo "$url"
done | addresses)
kill $!; wait
echo "log: $logged; doctor: $advised; served: $served"
"#;

const SERVER_TLS: &str = "--cert-file certs/node-shared.pem --key-file certs/node-shared.key";
const PEER_TLS: &str = "--peer-cert-file certs/node-shared.pem --peer-key-file certs/node-shared.key \
    --listen-peer-urls https://10.0.0.1:2380 --initial-advertise-peer-urls https://10.0.0.1:2380";

fn observe(flags: &str, logins: &str) -> String {
    let (directory, programs) = (tempfile::tempdir().unwrap(), programs!());
    let mut script = Command::new("timeout");
    script
        .args(["120", "unshare", "--net", "bash", "-c", SCRIPT, "bash"])
        .args(flags.split_whitespace());
    script.env("SERVER", &programs.node).env("KVCTL", &programs.kvctl).env("LOGINS", logins);
    words(&script.current_dir(&directory).output().unwrap()).trim().to_owned()
}

#[test]
#[ignore = "needs namespaces, curl and etcdctl"]
fn log_and_doctor_name_the_listeners_that_admit_strangers() {
    for (program, package) in [("curl", "curl"), ("etcdctl", "etcd-client"), ("ip", "iproute2")] {
        require::program(program, package);
    }
    let https =
        format!("{SERVER_TLS} --listen-client-urls https://127.0.0.1:2379,https://10.0.0.1:2379");
    let mutual = format!("{https} --trusted-ca-file certs/ca.pem");
    let plain = "--listen-client-urls http://127.0.0.1:2379,http://10.0.0.1:2379";
    let cases = [
        (
            format!("{mutual} --client-cert-auth {PEER_TLS} --peer-trusted-ca-file certs/ca.pem"),
            "",
            "",
            "",
        ),
        (mutual.clone(), "", "", ""),
        (format!("{mutual} {PEER_TLS}"), "", "2380", ""),
        (format!("{mutual} --listen-client-http-urls http://10.0.0.1:2378"), "", "2378", "2378"),
        (https, "", "2379", "2379"),
        (plain.to_owned(), "", "2379", "2379"),
        (plain.to_owned(), "yes", "", ""),
    ];
    std::thread::scope(|scope| {
        for (flags, logins, open, served) in &cases {
            scope.spawn(move || {
                let expected = format!("log: {open}; doctor: {open}; served: {served}");
                assert_eq!(observe(flags, logins), expected.trim(), "{flags}");
            });
        }
    });
}
