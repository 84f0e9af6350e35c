# shellcheck shell=bash
# Runs the programs of docs/use/applications.md in all three languages at once, and causes the failures that the guide covers.
# The test `guides::developers` starts this in its namespaces, after the guide's own commands have set up a cluster.
#
# usage: programs.sh SCENARIO PYTHON_DIRECTORY GO_PROGRAM RUST_PROGRAM
set -euo pipefail
docs=$(dirname "$0")/../../docs
languages=(python go rust)
declare -A pids

fail() {
    tail -n 8 ./*.out ./*.err
    echo "error: $*" >&2
    exit 1
}

eventually() {
    local until=$((SECONDS + 60))
    until "$@" > /dev/null 2> last.err; do
        ((SECONDS < until)) || fail "timed out: $*"
        sleep 0.2
    done
}

admin() { kvctl --user admin --password-file admin.key "$@" > /dev/null; }

# launch LANGUAGE NAME TASK ARGUMENT: runs the command that the language's page gives for a task, with another argument.
launch() {
    local command
    read -ra command < <(sed -En "s/^\\$ (.* $3(\.py)?) .*/\1/p" "$docs/examples/$1/README.md")
    "${command[@]}" "$4" >> "$1-$2.out" 2>> "$1-$2.err" &
    pids[$1-$2]=$!
}

# finish NAME: stops a program, which must exit with 0.
finish() {
    kill "${pids[$1]}"
    wait "${pids[$1]}" || fail "$1 exited with $?"
    unset "pids[$1]"
}

# has_keys PREFIX COUNT
has_keys() { [ "$(kvctl range --count "$1")" = "$2" ]; }

is_absent() { kvctl get "$1" > /dev/null 2>&1 && return 1; (($? == 1)); }

# Prints the name of the candidate that is first in the queue, and its key.
first() { kvctl range shop/election/ -o json | jq -ser 'min_by(.create_revision) | values | "\(.value) \(.key)"'; }

revision() { kvctl get shop/report -o json | jq .mod_revision; }

has_worked_since() { (($(revision) > $1)) && [[ $(first) == "$(kvctl get shop/report) "* ]]; }

leader_works() { eventually has_worked_since "$(revision)"; }

# Each language prints a map in its own way, so only the words of the last line count.
shows() { [ "$(tail -n 1 "$1-config.out" | grep -oE '\w+' | grep -vx map | xargs)" = "$2" ]; }

discovers() { [ "$(tail -n 1 "$1-services.out" | grep -oE '\w+:80\b' | sort | xargs)" = "$2" ]; }

everywhere() { for language in "${languages[@]}"; do eventually "$1" "$language" "$2"; done; }

all_is_well() {
    eventually kvctl put shop/config/limit $((++limit))
    everywhere shows "limit $limit"
    eventually has_keys shop/election/ 3
    leader_works
    everywhere discovers "$services"
    echo "ok: $* ($SECONDS s)"
}

# signal_node SIGNAL ID
signal_node() { kill "-$1" "$(pgrep --parent "$(pgrep -f '^kv-server dev')" -f -- "--id $2 ")"; }

# Fails during an election.
kill_cluster_leader() {
    local id
    id=$(kvctl status -o json | jq -e .leader) && signal_node KILL "$id"
}

# Replays the history, and fails if a candidate has written the report while it was not first in the queue.
check_fencing() {
    kvctl log --prefix shop/ --since 1h -o json | jq -se '
        reduce .[] as $change ({queue: [], writers: []};
            if $change.key == "shop/report" then
                if .queue[0].value == $change.value then .writers += [$change.value] else error("not fenced: \($change)") end
            elif ($change.key | startswith("shop/election/") | not) then .
            elif $change.value then .queue += [$change]
            else .queue |= map(select(.key != $change.key)) end)
        | .writers | unique | length == 3' > /dev/null || fail "a write was not fenced"
}

# Fails unless the programs have printed each line of output on their pages, apart from names and numbers.
check_pages() {
    local line general='s/\b(python|go|rust):80/10.0.0.7:80/g; s/^(python|go|rust) /a /; s/[0-9]+/N/g'
    for language in "${languages[@]}"; do
        sed -E "$general" "$language"-*.out > printed
        while read -r line; do
            grep -qxF "$line" printed || fail "$language has not printed: $line"
        done < <(awk '/^```/ { inside = /console/; next } inside && !/^\$/' "$docs/examples/$language/README.md" | sed -E "$general")
    done
}

# None of these failures has to wait for a lease to expire.
failover() {
    local before name key
    before=$(first)
    admin user sign-out shop
    all_is_well "the tokens have ended"
    [ "$(first)" = "$before" ] || fail "a new login has cost the leadership"

    # The lease stays alive, so only the fence can stop the old leader.
    for _ in "${languages[@]}"; do
        read -r name key < <(first)
        kill -STOP "${pids[$name-election]}"
        admin del "$key"
        leader_works
        kill -CONT "${pids[$name-election]}"
        eventually grep -q 'no longer leads' "$name-election.out"
        eventually has_keys shop/election/ 3
    done
    check_fencing
    all_is_well "each leader was frozen and replaced"

    eventually kill_cluster_leader
    all_is_well "the cluster's leader was killed"

    for _ in "${languages[@]}"; do
        read -r name key < <(first)
        leader_works
        finish "$name-election"
        is_absent "$key" || fail "$name has not resigned"
    done
    for language in "${languages[@]}"; do finish "$language-register"; done
    has_keys shop/services/ 0 || fail "a service has not deregistered"
    everywhere discovers ''
    check_pages
}

expiries() {
    local name key
    read -r name key < <(first)
    kill -KILL "${pids[$name-election]}"
    eventually is_absent "$key"
    launch "$name" election election "$name"
    all_is_well "the leading program was killed"

    # Signing out ends the watches, so that they miss changes, which are then compacted.
    admin put shop/config/gone 1
    everywhere shows "gone 1 limit $limit"
    kill -STOP "${pids[@]}"
    admin user sign-out shop
    admin del shop/config/gone
    eventually has_keys shop/election/ 0
    eventually has_keys shop/services/ 0
    admin compact --yes "$(kvctl put shop/config/limit 0)"
    kill -CONT "${pids[@]}"
    eventually has_keys shop/services/ 3
    all_is_well "all leases have expired, and the history was compacted"
}

outages() {
    local node
    for node in 1 2 3; do
        signal_node STOP $node
        all_is_well "node $node is frozen"
        signal_node CONT $node
    done

    for node in 1 2 3; do signal_node STOP $node; done
    for language in "${languages[@]}"; do
        finish "$language-register"
        launch "$language" late register "new_$language:80"
    done
    for language in "${languages[@]}"; do eventually grep -q retrying "$language-late.err"; done
    for node in 1 2 3; do signal_node CONT $node; done
    services='new_go:80 new_python:80 new_rust:80'
    all_is_well "programs have stopped and started without a cluster"
}

PATH=$2:$PATH
cp "$docs"/examples/python/*.py .
ln -s "$3" shop
mkdir -p target/debug
ln -s "$4" target/debug/shop
limit=100 services='go:80 python:80 rust:80'
for language in "${languages[@]}"; do
    launch "$language" election election "$language"
    launch "$language" register register "$language:80"
    launch "$language" config watch shop/config/
    launch "$language" services watch shop/services/
done
eventually revision
all_is_well "the programs have started"
case $1 in
    failover) failover ;;
    expiries) expiries ;;
    outages) outages ;;
    *) fail "unknown scenario $1" ;;
esac
