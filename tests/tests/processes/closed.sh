# shellcheck shell=bash
# The scenarios of closed.rs. Each runs in a network namespace, where a node takes 10.0.0.N for another machine.
set -euo pipefail
trap 'jobs -p | xargs -r kill -9 || true; tail -n 20 log-* >&2' EXIT
export XDG_CONFIG_HOME=$PWD/config ETCDCTL_API=3
ip link set lo up
for n in 1 2 3; do ip address add "10.0.0.$n/32" dev lo; done
echo correct-horse > password
declare -A pid

fail() { echo "line ${BASH_LINENO[-2]}: $*" >&2; exit 1; }
eventually() { until "$@" > /dev/null 2>&1; do sleep 0.05; done; }
# says CODE TEXT COMMAND…
says() {
    local said code=0
    said=$("${@:3}" 2>&1) || code=$?
    [[ $code = "$1" && $said == *"$2"* ]] || fail "${*:3} exited with $code: $said"
}
prints() { [[ $("${@:2}" 2>&1) == *"$1"* ]]; }
lacks() { ! prints "$@"; }
has_ended() { ! kill -0 "$1"; }

kv() {
    [[ $* = *--timeout* ]] || set -- --timeout 30s "$@"
    "$KVCTL" "$@"
}
admin() { kv --yes --endpoints "unix:data-${AT:-1}/admin.sock" "$@"; }
remote() { kv --endpoints 10.0.0.1:3331 --tls-ca certs/ca.pem "$@"; }
http() { curl -s -m 30 --noproxy '*' --cacert certs/ca.pem "$@"; }
range() { http -d '{"key":"YQ=="}' "${@:2}" "$1/v3/kv/range"; }
# watch_json URL [OPTION…]: watches the key a in the background, and returns once the watch has started.
watch_json() {
    : > events
    curl -sN --noproxy '*' --cacert certs/ca.pem -d '{"create_request":{"key":"YQ=="}}' "${@:2}" "$1/v3/watch" > events &
    eventually grep created events
}
protect() { admin user add alice < password && admin user grant alice root && admin auth enable; }

TLS=$'[tls]\ncert = "certs/node-shared.pem"\nkey = "certs/node-shared.key"\nca = "certs/ca.pem"\n'
kv tls init --host 10.0.0.1 --host 10.0.0.2 --host 10.0.0.3 --host 127.0.0.1 > /dev/null 2>&1
kv tls user alice > /dev/null
CERTIFICATE=(--tls-cert certs/user-alice.pem --tls-key certs/user-alice.key)

# configure N TEXT: writes a node's file, with TEXT at the end of [node].
configure() {
    printf '[node]\nname = "n%s"\npeers = "%s"\nadvertise-peer = "http://10.0.0.%s:4331"\ndata-dir = "data-%s"\n' \
        "$1" "${PEERS:-n1=http://10.0.0.1:4331}" "$1" "$1" > "$1.toml"
    printf 'listen-client = "%s"\nlisten-peer = "10.0.0.%s:4331"\n%s\n' "${LISTEN:-10.0.0.$1:3331,127.0.0.$1:3331}" "$1" "$2" >> "$1.toml"
}
start() { configure "$@"; "$SERVER" run --config "$1.toml" >> "log-$1" 2>&1 & pid[$1]=$!; }
ready() { start "$@"; AT=$1 admin put a secret > /dev/null; }
stop() { kill "${pid[$1]}"; wait "${pid[$1]}"; }
reload() { configure "$@"; kill -HUP "${pid[$1]}"; }
# joins: node 2, which has no certificate, tries to join. Returns once node 1 has refused or admitted it.
joins() {
    LISTEN=10.0.0.2:3333 start 2 'insecure = true'
    until grep -q 'connection refused or closed.*peer' log-1; do
        if AT=2 admin --timeout 100ms get a --stale > /dev/null 2>&1; then return 0; fi
    done
    return 1
}

open_peer_port_needs_the_setting() {
    configure 1 ''
    says 2 'set KV_INSECURE=true' "$SERVER" run --config 1.toml
    says 2 'set KV_INSECURE=true' "$SERVER" check-config 1.toml
    configure 1 "${TLS}peer-verify = 'none'"
    says 2 'peers are not authenticated' "$SERVER" run --config 1.toml
    export KV_INSECURE=true
    ready 1 ''
    says 0 ok "$SERVER" check-config 1.toml
    says 0 secret kv --endpoints 10.0.0.1:3331 get a
    joins || fail 'an open cluster has refused a node'
}

clients_wait_for_authentication() {
    LISTEN=0.0.0.0:3331 ready 1 "${TLS}[http]
listen = '10.0.0.1:3332'"
    says 0 'waiting for authentication' http http://10.0.0.1:3332/metrics
    says 0 ok http http://10.0.0.1:3332/livez
    says 3 KV_INSECURE=true remote --timeout 1s get a
    says 3 KV_INSECURE=true remote --timeout 1s "${CERTIFICATE[@]}" get a
    says 0 'waiting for authentication' range https://10.0.0.1:3331
    says 0 'waiting for authentication' range http://10.0.0.1:3331
    # As the sidecar of a service mesh relays another machine.
    says 0 'waiting for authentication' range http://10.0.0.1:3331 --interface 127.0.0.6
    says 0 secret kv --endpoints 127.0.0.1:3331 get a
    eventually prints 'refused until authentication is enabled' admin doctor
    ! joins || fail 'a node without a certificate has joined'

    protect
    says 0 secret remote "${CERTIFICATE[@]}" get a
    says 4 'may not read' remote get a
    says 3 'only connections with TLS' kv --endpoints 10.0.0.1:3331 --timeout 1s get a
    says 0 ok http http://10.0.0.1:3331/livez

    watch_json https://10.0.0.1:3331 --user alice:correct-horse
    admin auth disable
    eventually has_ended $!
    says 3 KV_INSECURE=true remote --timeout 1s get a
}

required_certificates_replace_logins() {
    LISTEN=10.0.0.1:3331,http://10.0.0.1:3332 ready 1 "${TLS}client-cert = true"
    says 0 secret remote "${CERTIFICATE[@]}" get a
    says 0 ok http http://10.0.0.1:3331/livez
    says 0 'waiting for authentication' range http://10.0.0.1:3332
}

required_tls_outlasts_the_certificate() {
    ready 1 "insecure = true
$TLS"
    admin tls require
    stop 1
    ready 1 'insecure = true'
    says 3 'only connections with TLS' kv --endpoints 10.0.0.1:3331 --timeout 1s get a
    says 0 secret kv --endpoints 127.0.0.1:3331 get a
    ! joins || fail 'a node without a certificate has joined'
}

reload_closes_an_open_cluster() {
    ready 1 "insecure = true
$TLS"
    admin members add 10.0.0.2:4331/10.0.0.2:3331 > /dev/null
    "$SERVER" run --insecure --id 2 --join --cluster-id "$(admin status -o json | grep -oP '"cluster_id":"\K\w+' | head -n 1)" \
        --data-dir data-2 --listen-client 10.0.0.2:3331 --listen-peer 10.0.0.2:4331 > log-2 2>&1 &
    AT=2 says 0 secret admin get a
    watch_json https://10.0.0.1:3331
    reload 1 "$TLS"
    eventually has_ended $!
    admin put a later > /dev/null
    eventually prints 'node 2' admin doctor
    AT=2 says 0 secret admin get a --stale
}

reload_ends_clients_without_a_certificate() {
    ready 1 "insecure = true
$TLS"
    mkfifo requests
    remote pipe < requests > responses 2>&1 &
    exec 7> requests
    echo '{"op":"put","key":"before","value":"1"}' >&7
    eventually admin get before
    watch_json https://10.0.0.1:3331
    reload 1 "insecure = true
${TLS}client-cert = true"
    eventually has_ended $!
    eventually lacks 10.0.0.1 admin clients
    says 0 secret remote "${CERTIFICATE[@]}" get a
}

commands_name_a_node_that_stays_open() {
    export PEERS=n1=http://10.0.0.1:4331,n2=http://10.0.0.2:4331,n3=http://10.0.0.3:4331
    for n in 1 2 3; do start $n "insecure = true
$TLS"; done
    eventually admin status --wait 60s
    admin user add alice < password
    admin user grant alice root
    ip rule add priority 10 to 10.0.0.3 dport 4331 blackhole
    ip rule add priority 20 lookup local
    ip rule delete priority 0
    says 6 'accept plaintext until they have caught up: 3' remote --yes --discover tls require
    says 6 'serve anyone until they have caught up: 3' remote "${CERTIFICATE[@]}" auth enable
}

reload_during_the_start_takes_effect() {
    export PEERS=n1=http://10.0.0.1:4331,n2=http://10.0.0.2:4331
    start 1 "insecure = true
$TLS"
    eventually prints ok http http://10.0.0.1:3331/livez
    reload 1 "$TLS"
    eventually grep 'reloaded the configuration' log-1
    ready 2 "$TLS"
    eventually prints 'waiting for authentication' range https://10.0.0.1:3331
}

reload_cannot_shut_out_all_peers() {
    ready 1 'insecure = true'
    reload 1 ''
    eventually prints 'peers are not authenticated' admin doctor
    says 0 secret kv --endpoints 10.0.0.1:3331 get a
}

reload_ends_plaintext_logins() {
    ready 1 $'insecure = true\n[auth]\nallow-plaintext = true'
    says 0 'anyone who can reach a peer port' protect
    watch_json http://10.0.0.1:3331 --user alice:correct-horse
    local watch=$!
    # Any other change leaves it alone.
    reload 1 $'insecure = true\n[auth]\nallow-plaintext = true\n[quota]\nsize = "1GiB"'
    eventually grep 'reloaded the configuration' log-1
    admin put a later > /dev/null
    eventually grep "$(printf later | base64)" events
    reload 1 'insecure = true'
    eventually has_ended $watch
}

restore_refuses_to_leave_keys_open() {
    ready 1 "${TLS}client-cert = true"
    admin snapshot save certificates.zst > /dev/null 2>&1
    protect
    admin snapshot save closed.zst > /dev/null 2>&1
    stop 1
    ready 1 'insecure = true'
    admin snapshot save open.zst > /dev/null 2>&1
    stop 1
    rm -r data-1
    LISTEN=10.0.0.1:3331 start 1 "insecure = true
${TLS}required = true"
    eventually admin range --count
    says 4 'serves anyone' admin snapshot restore certificates.zst
    says 4 'serves anyone' admin snapshot restore certificates.zst --key a
    says 4 'required authentication' admin snapshot restore closed.zst --key a
    stop 1
    start 1 'insecure = true'
    eventually admin range --count
    says 4 'any machine can join' admin snapshot restore closed.zst
    says 4 admin.sock kv --endpoints 10.0.0.1:3331 snapshot restore open.zst
    [ "$(admin user list 2> /dev/null | cut -f 1)" = anonymous ] || fail 'a refused restore has added a user'
    says 0 'restored: 1 key' admin snapshot restore open.zst -o table
}

login_outlasts_a_change_of_the_ca_file() {
    ready 1 "$TLS"
    protect
    remote login alice < password
    kv tls user bob > /dev/null
    kv tls init --dir other --host 10.0.0.1 > /dev/null 2>&1
    cat other/ca.pem >> certs/ca.pem
    says 0 secret remote get a
    says 2 'another CA' kv --endpoints 127.0.0.1:3331 logout
    says 4 'acting as bob of --tls-cert' remote --tls-cert certs/user-bob.pem --tls-key certs/user-bob.key get a
    remote logout
    says 4 'may not read' remote get a
}

cut_over_refuses_a_cluster_that_would_serve_nobody() {
    "$SERVER" etcd --data-dir etcd > log-etcd 2>&1 &
    eventually kv --endpoints 127.0.0.1:2379 put a 1
    start 1 "$TLS"
    says 4 KV_INSECURE=true admin import --from-etcd 127.0.0.1:2379 --follow --cut-over now
    says 0 '' kv --endpoints 127.0.0.1:2379 put a 2
}

# write NAME COMMAND…: creates one key after the other, each over a new connection, and lists them in the file NAME.
write() {
    local number=0
    until [ -e finished ]; do
        "${@:2}" --timeout 30s put "$1/$((++number))" x > /dev/null
        echo "$number" >> "$1"
    done
}
has_more_than() { (($(wc -l < "$2") > $1)); }
# start_previous SETTINGS
start_previous() {
    export PEERS=n1=http://10.0.0.1:4331,n2=http://10.0.0.2:4331,n3=http://10.0.0.3:4331
    for n in 1 2 3; do SERVER=$PREVIOUS/kv-server start $n "$1"; done
    eventually admin status --wait 60s
}
# upgrade_and_roll_back SETTINGS [OPTION…]: follows the manual, while the clients of both releases write from another machine.
upgrade_and_roll_back() {
    local program n name written options=(--endpoints '10.0.0.1:3331,10.0.0.2:3331,10.0.0.3:3331' "${@:2}")
    touch old new
    write old "$PREVIOUS/kvctl" "${options[@]}" & pid[old]=$!
    write new "$KVCTL" "${options[@]}" & pid[new]=$!
    for program in "$SERVER" "$PREVIOUS/kv-server"; do
        for n in 1 2 3; do
            says 0 safe kv "${options[@]}" status --restart n$n --wait 60s
            stop $n
            SERVER=$program start $n "$1"
            says 0 '' kv "${options[@]:2}" --endpoints 10.0.0.$n:3331 put node $n
            for name in old new; do
                written=$(wc -l < $name)
                until has_more_than "$written" $name; do kill -0 "${pid[$name]}"; sleep 0.05; done
            done
        done
    done
    touch finished
    for name in old new; do
        wait "${pid[$name]}"
        [ "$(kv "${options[@]}" export --prefix $name/ | wc -l)" = "$(wc -l < $name)" ] || fail "a write of the $name client is missing"
    done
}

production_cluster_upgrades_from_0_7_0() {
    local settings="${TLS}required = true"$'\n[auth]\nrequired = true'
    start_previous "$settings"
    admin tls require
    KVCTL=$PREVIOUS/kvctl protect
    upgrade_and_roll_back "$settings" --tls-ca certs/ca.pem --user alice --password-file password
}

open_cluster_upgrades_from_0_7_0() {
    start_previous ''
    export KV_INSECURE=true
    upgrade_and_roll_back ''
}

"$1"
