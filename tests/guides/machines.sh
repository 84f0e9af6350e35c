# shellcheck shell=bash
# Simulates the machines of docs/start/production.md, inside the namespaces of the tests `guides::*`.
#
# The nodes, the backup, the bucket and Prometheus are real. A machine is an address on the loopback interface, with its own
# /etc and /var/lib. The functions below stand in for ssh, apt and systemd, and all users are one. tests/machines runs the
# real package under systemd.

REPOSITORY=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
export REPOSITORY MACHINES=$PWD/../machines

# ssh root@HOST COMMAND…, or ssh -N -L SOCKET:SOCKET root@HOST
ssh() {
    if [ "$1" = -N ]; then
        ln -s "$MACHINES/${4#root@}${3#*:}" "${3%:*}"
        exec sleep infinity
    fi
    # The command has no terminal.
    if [ -t 0 ]; then remotely "$@" < /dev/null; else remotely "$@"; fi | cat
}

remotely() (
    unset "${!KVCTL_@}"
    local disk=$MACHINES/${1#root@}
    # shellcheck disable=SC2016
    MACHINE=$disk HOME=$disk/root unshare --mount bash -c \
        'mount --bind "$MACHINE/etc" /etc && mount --bind "$MACHINE/var/lib" /var/lib && cd && exec bash -c "$0"' "${*:2}"
)

# Prints where a path of the form root@HOST:PATH is.
locate_file() {
    if [[ $1 =~ ^root@([^:]+):(/?)(.*) ]]; then
        echo "$MACHINES/${BASH_REMATCH[1]}${BASH_REMATCH[2]:-/root/}${BASH_REMATCH[3]}"
    else
        echo "$1"
    fi
}

scp() {
    local path paths=()
    for path in "$@"; do paths+=("$(locate_file "$path")"); done
    cp "${paths[@]}"
}

# apt-get install --yes FILE
apt-get() {
    test -f "$3" &&
        mkdir -p /etc/kv-server &&
        { test -e /etc/kv-server/kv.toml || cp "$REPOSITORY/packaging/deb/kv.toml" /etc/kv-server; } &&
        install -D -m 644 -t "${MACHINE:?}/usr/share/doc/kv-server/monitoring" "$REPOSITORY"/packaging/monitoring/*
}

# Replaces the shell with the command of a unit, in the unit's environment.
run_unit() {
    local unit=$REPOSITORY/packaging/deb/$1.service file assignment
    [ "$1" != prometheus ] || exec prometheus --config.file /etc/prometheus/prometheus.yml --web.listen-address 10.0.0.9:9090
    file=$(sed -n 's/^EnvironmentFile=-//p' "$unit")
    while read -r assignment; do export "${assignment?}"; done < <(sed -n 's/^Environment=//p' "$unit"; cat "${file:-/dev/null}")
    eval "exec $(sed -n 's|^ExecStart=/usr/bin/||p' "$unit")"
}

# Nothing reaps the process of a unit, but it loses this link when it exits.
is_active() { [ -e "${MACHINE:?}/$1.pid" ] && [ -e "/proc/$(< "$MACHINE/$1.pid")/exe" ]; }

# systemctl VERB [OPTION…] UNIT…
systemctl() {
    local unit state
    for unit in "${@:2}"; do
        state=${MACHINE:?}/$unit
        case $1:$unit in
            *:--*) ;;
            is-active:*) is_active "$unit" || return ;;
            reload:*) kill -HUP "$(< "$state.pid")" || return ;;
            try-restart:*) ! is_active "$unit" || systemctl restart "$unit" ;;
            restart:*) systemctl stop "$unit" && systemctl start "$unit" ;;
            enable:* | start:*)
                is_active "$unit" && continue
                run_unit "$unit" < /dev/null >> "$state.log" 2>&1 &
                echo $! > "$state.pid"
                ;;
            disable:* | stop:*)
                ! is_active "$unit" || kill "$(< "$state.pid")" || return
                while is_active "$unit"; do sleep 0.1; done
                ;;
            *) return 2 ;;
        esac
    done
}
export -f apt-get is_active run_unit systemctl

# Writes, reads and watches through every node, as the application of an etcd client.
use_with_etcdctl() {
    local endpoint revision etcdctl
    for endpoint in ${KVCTL_ENDPOINTS//,/ }; do
        etcdctl=(etcdctl --endpoints "https://$endpoint" --cacert certs/ca.pem --user "shop:$(< shop.key)" --{dial,command}-timeout=30s)
        revision=$("${etcdctl[@]}" put shop/check "$endpoint" --write-out json | jq .header.revision) &&
            [ "$("${etcdctl[@]}" get shop/check --print-value-only)" = "$endpoint" ] &&
            grep -qxF "$endpoint" < <(timeout 30 "${etcdctl[@]}" watch shop/check --rev "$revision" 2>&1 || true) || return
    done
}

for number in 1 2 3 4 5 6 9; do
    ip address add "10.0.0.$number/32" dev lo
    ip address add "10.0.1.$number/32" dev lo
    machine=$MACHINES/10.0.0.$number
    mkdir -p "$machine"/{root,etc/{default,prometheus},var/lib}
    install -D -t "$machine/etc/ssl/certs" /etc/ssl/certs/ca-certificates.crt
    printf '%s:x:0:0::/:/bin/sh\n' root kv prometheus > "$machine/etc/passwd"
    printf '%s:x:0:\n' root kv prometheus > "$machine/etc/group"
    ln -s "$machine" "$MACHINES/10.0.1.$number"
done
touch "kv-server_$(kv-server --version | cut -d ' ' -f 2)_amd64.deb"

# These credentials are wrong, so the page's own must replace them.
export AWS_ENDPOINT_URL=http://127.0.0.1:9000 AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID=wrong AWS_SECRET_ACCESS_KEY=wrong
mkdir -p "$MACHINES/s3/company-backups"
MINIO_ROOT_USER=YOUR_KEY_ID MINIO_ROOT_PASSWORD=YOUR_SECRET_KEY MINIO_BROWSER=off MINIO_UPDATE=off \
    minio server --quiet --address 127.0.0.1:9000 "$MACHINES/s3" > "$MACHINES/s3.log" 2>&1 &
