# shellcheck shell=bash
# Installs the archive and the Debian package on machines without Rust, and runs the README's tour and the systemd unit.

architecture=$(dpkg --print-architecture)

tour() { awk '/^## / { inside = $0 == "## The five-minute tour" } inside' "$REPOSITORY/README.md"; }

# Prints the tour as a script, without `kv-server dev`, which runs in another terminal.
tour_commands() {
    tour | awk '
        /^```/ { language = substr($0, 4); next }
        language == "console" && !sub(/^\$ /, "") || language != "sh" && language != "console" || /^kv-server dev/ { next }
        match($0, /# exit code [0-9]+/) { $0 = "if " substr($0, 1, RSTART - 1) "; then false; else test $? = " substr($0, RSTART + 12, RLENGTH - 12) "; fi" }
        { print }'
}

tour_output() { tour | awk '/^```/ { language = substr($0, 4); next } language == "console" && !/^\$ /'; }

# Removes what differs between runs: times, the width of columns, and the echo of an answer.
normalize() { sed -E 's/\r//; s/[0-9-]{10}T[0-9:.]+Z/TIME/; s/ +/ /g; s/ $//; s/\[y\/N\] y$//; s/\[y\/N\] /\n/'; }

# take_tour NUMBER
take_tour() {
    local expected line
    tour_commands > share/tour.sh
    (($(wc -l < share/tour.sh) > 10)) || fail "the README's tour was not found"
    on "$1" 'mkdir /root/tour; systemd-run --quiet --unit dev --working-directory /root/tour kv-server dev'
    on "$1" kvctl status --wait 30s > /dev/null
    echo y | on "$1" 'cd /root/tour; TERM=dumb NO_COLOR=1 script -qec "stty cols 200; bash -e /share/tour.sh" /dev/null' > "tour-$1.log"
    while read -r expected; do
        expected=${expected//\?/\\?}
        while read -r line <&3 || fail "the tour did not print: $expected"; do
            # shellcheck disable=SC2053
            [[ $line != ${expected//…/*} ]] || break
        done
    done < <(tour_output | normalize) 3< <(normalize < "tour-$1.log")
    on "$1" 'curl -fsS http://127.0.0.1:3331/' | grep -i '<html' > /dev/null
    on "$1" systemctl stop dev
}

# within_a_minute NUMBER FILE HEADING
within_a_minute() {
    local started=$SECONDS
    on "$1" '! command -v cargo rustc kv-server kvctl'
    on "$1" cp "/release/$2" /root
    follow "$1" /root "$3"
    take_tour "$1"
    ((SECONDS - started <= 60)) || fail "installing $2 and the README's tour took $((SECONDS - started)) s"
    ok "installing $2 and the README's tour take $((SECONDS - started)) s"
}

# follow NUMBER DIRECTORY HEADING: runs a section of docs/start/install.md.
follow() {
    local script
    script=$(code_block start/install.md "$3" 1)
    script=${script//amd64/$architecture}
    on "$1" "cd $2; ${script//sudo /}" >> "install-$1.log" 2>&1 < <(yes)
}

ctl() { on 1 /usr/bin/kvctl --endpoints node1:3331,node2:3331,node3:3331 "$@"; }

has_restarted() { [ "$(on "$1" systemctl show --value --property NRestarts kv-server)" = 1 ]; }

boot 1 2 3
within_a_minute 1 "kv-server-$VERSION-linux-$architecture.tar.gz" "The archive"
within_a_minute 2 "kv-server_${VERSION}_$architecture.deb" "The Debian package"

# The steps of docs/operate/nodes.md. Host names show that the static programs resolve them.
follow 1 "/root/kv-server-$VERSION-linux-$architecture" "As a service"
follow 3 /release "The Debian package"
for n in 1 2 3; do
    on $n sed -i "/^\[node\]/a insecure = true\nid = $n\ncluster = ['1=node1:4331/node1:3331', '2=node2:4331/node2:3331', '3=node3:4331/node3:3331']" \
        /etc/kv-server/kv.toml
    on $n '/usr/bin/kv-server check-config /etc/kv-server/kv.toml; systemctl enable --now kv-server' >> service.log 2>&1
done
ctl status --wait 60s >> service.log
ctl put greeting hello >> service.log
equal kv "$(on 1 ps -o user= -C kv-server)"
ok "the services of the archive and of the package form a cluster"

for n in 1 2 3; do
    ctl status --restart $n --wait 60s >> service.log
    on $n systemctl restart kv-server
    equal hello "$(ctl get greeting)"
done
ok "a rolling restart keeps it available"

on 3 systemctl kill --signal STOP kv-server
eventually has_restarted 3
ctl status --wait 60s >> service.log
ok "the watchdog restarts a frozen node"

on 3 apt-get remove --yes kv-server >> install-3.log 2>&1
on 3 '! pgrep -x kv-server'
follow 3 /release "The Debian package"
on 3 systemctl start kv-server
ctl status --wait 60s >> service.log
equal hello "$(on 3 etcdctl --endpoints 127.0.0.1:3331 get --consistency s --print-value-only greeting)"
ok "removing the package stops the node, and keeps its data and settings"
