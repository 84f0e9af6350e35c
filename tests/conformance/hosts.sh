# shellcheck shell=bash
# Simulates several hosts with Linux namespaces. Nothing is visible outside them, and no process outlives the script.

# The address of the script itself is $subnet.254.
subnet=10.77.0
declare -gA pids

fail() {
    echo "error: $*" >&2
    exit 1
}

require() {
    local program
    for program in "$@"; do
        command -v "$program" > /dev/null || { echo "error: $program is not in PATH" >&2; exit 2; }
    done
}

# isolate SECONDS [ARGUMENT…]: runs the calling script again, in new namespaces and in a new directory, for at most
# SECONDS. Returns only in that second instance. The directory is kept if the script fails.
isolate() {
    if [ $$ != 1 ]; then
        require ip unshare nsenter
        WORK=$(mktemp -d)
        export WORK
        if ! timeout --signal KILL "$1" unshare --map-root-user --net --pid --mount-proc --kill-child "$0" "${@:2}"; then
            (cd "$WORK" && tail -n 5 ./*.log) >&2 || true
            fail "a step has failed; the logs are in $WORK"
        fi
        exec rm -rf "$WORK"
    fi
    cd "$WORK" || exit
    ip link set lo up
    ip link add switch type bridge
    ip address add $subnet.254/24 dev switch
    ip link set switch up
    mkdir networks
    echo 127.0.0.1 localhost > hosts
    mount --bind hosts /etc/hosts
}

# eventually COMMAND…: repeats a command until it succeeds. Its last output is in last.log.
eventually() {
    local until=$((SECONDS + 240))
    until "$@" > last.log 2>&1; do
        ((SECONDS < until)) || fail "timed out: $*"
        sleep 0.3
    done
}

# equal EXPECTED ACTUAL
equal() { [ "$1" = "$2" ] || fail "expected '$1', found '$2'"; }

# connect HOST NUMBER: creates the network of a host if necessary, and makes $subnet.NUMBER its only address.
connect() {
    local network=--net=$WORK/networks/$1
    if [ ! -e "networks/$1" ]; then
        touch "networks/$1"
        unshare "$network" ip link set lo up
        nsenter "$network" ip link add eth0 type veth peer name "to-$1" netns 1
        nsenter "$network" ip link set eth0 up
        ip link set "to-$1" master switch up
    fi
    nsenter "$network" ip address flush dev eth0
    nsenter "$network" ip address add "$subnet.$2/24" dev eth0
    nsenter "$network" ip route replace default via $subnet.254
}

# withdraw NAME: makes NAME unknown on all hosts.
withdraw() {
    local others
    others=$(awk -v name="$1" '$2 != name' hosts)
    # The file is mounted in several places, so it must be rewritten rather than replaced.
    echo "$others" > hosts
}

# publish NUMBER NAME: makes NAME resolve to $subnet.NUMBER on all hosts.
publish() {
    withdraw "$2"
    echo "$subnet.$1 $2" >> hosts
}

# on HOST COMMAND…: replaces the shell with a command that has the network and the name of a host.
on() {
    # shellcheck disable=SC2016
    exec nsenter "--net=$WORK/networks/$1" unshare --uts sh -c 'hostname "$0" && exec "$@"' "$@"
}

# start NAME COMMAND…: starts a background process that logs to NAME.log.
start() {
    "${@:2}" >> "$1.log" 2>&1 &
    pids[$1]=$!
}

# stop NAME [SIGNAL]: signals a process unless it has exited, and waits for it.
stop() {
    kill "-${2:-TERM}" "${pids[$1]}" 2> /dev/null || true
    wait "${pids[$1]}" 2> /dev/null || true
}

# has_exited NAME
has_exited() { ! kill -0 "${pids[$1]}"; }

# attach SOURCE TARGET: mounts a file or directory at a path, which is created if necessary.
attach() {
    mkdir -p "$(dirname "$2")"
    if [ -d "$1" ]; then mkdir -p "$2"; else touch "$2"; fi
    mount --rbind "$1" "$2"
}

# make_root DIRECTORY NAME=PROGRAM…: creates a root file system with only these programs in /bin, and their libraries.
make_root() {
    local entry library program
    for entry in "${@:2}"; do
        program=$(realpath "$(command -v "${entry#*=}")")
        attach "$program" "$1/bin/${entry%%=*}"
        for library in $(ldd "$program" 2> /dev/null | grep -o '/[^ ]*'); do
            [ -e "$1$library" ] || attach "$library" "$1$library"
        done
    done
    # It finds the libraries outside the default directories, such as those of a newer GCC.
    [ -e "$1/etc/ld.so.cache" ] || attach /etc/ld.so.cache "$1/etc/ld.so.cache"
    attach hosts "$1/etc/hosts"
    attach /proc "$1/proc"
    attach /dev/null "$1/dev/null"
    attach /dev/urandom "$1/dev/urandom"
}
