# shellcheck shell=bash
# Simulates the machines of docs/production.md, inside the namespaces of the test `guides::production`.
#
# The nodes, the backup, the bucket and Prometheus are real. A machine is an address on the loopback interface, with its own
# /etc and /var/lib. The functions below stand in for ssh, apt and systemd, and all users are one. tests/machines runs the
# real package under systemd.

REPOSITORY=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
export REPOSITORY MACHINES=$PWD/../machines

# ssh root@HOST COMMAND…
ssh() (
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
        install -D -m 644 -t "${MACHINE:?}/etc/kv-server" "$REPOSITORY/packaging/deb/kv.toml" &&
        install -D -m 644 -t "$MACHINE/usr/share/doc/kv-server/monitoring" "$REPOSITORY"/packaging/monitoring/*
}

# Replaces the shell with the command of a unit, in the unit's environment.
run_unit() {
    local unit=$REPOSITORY/packaging/deb/$1.service file assignment
    [ "$1" != prometheus ] || exec prometheus --config.file /etc/prometheus/prometheus.yml --web.listen-address 10.0.0.9:9090
    file=$(sed -n 's/^EnvironmentFile=-//p' "$unit")
    while read -r assignment; do export "${assignment?}"; done < <(sed -n 's/^Environment=//p' "$unit"; cat "${file:-/dev/null}")
    eval "exec $(sed -n 's|^ExecStart=/usr/bin/||p' "$unit")"
}

systemctl() {
    local unit=${*: -1} pid
    local state=${MACHINE:?}/$unit
    case ${*:1:$#-1} in
        'enable --now' | start | restart)
            run_unit "$unit" < /dev/null >> "$state.log" 2>&1 &
            echo $! > "$state.pid"
            ;;
        stop)
            pid=$(< "$state.pid")
            kill "$pid" || return
            # Nothing reaps the process, but it loses this link when it exits.
            while [ -e "/proc/$pid/exe" ]; do sleep 0.1; done
            ;;
        *) return 2 ;;
    esac
}
export -f apt-get run_unit systemctl

for number in 1 2 3 9; do
    ip address add "10.0.0.$number/32" dev lo
    machine=$MACHINES/10.0.0.$number
    mkdir -p "$machine"/{root,etc/{default,prometheus},var/lib}
    install -D -t "$machine/etc/ssl/certs" /etc/ssl/certs/ca-certificates.crt
    printf '%s:x:0:0::/:/bin/sh\n' root kv prometheus > "$machine/etc/passwd"
    printf '%s:x:0:\n' root kv prometheus > "$machine/etc/group"
done
touch "kv-server_$(kv-server --version | cut -d ' ' -f 2)_amd64.deb"

# These credentials are wrong, so the page's own must replace them.
export AWS_ENDPOINT_URL=http://127.0.0.1:9000 AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID=wrong AWS_SECRET_ACCESS_KEY=wrong
mkdir -p "$MACHINES/s3/company-backups"
MINIO_ROOT_USER=YOUR_KEY_ID MINIO_ROOT_PASSWORD=YOUR_SECRET_KEY MINIO_BROWSER=off MINIO_UPDATE=off \
    minio server --quiet --address 127.0.0.1:9000 "$MACHINES/s3" > "$MACHINES/s3.log" 2>&1 &
