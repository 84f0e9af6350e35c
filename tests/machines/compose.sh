# shellcheck shell=bash
# Runs both images under Podman: packaging/compose.yaml, and a Compose file and command lines that were written for etcd's image.

image=kv-server-etcd:$VERSION

compose() { on 1 env DOCKER_HOST=unix:///run/podman/podman.sock docker-compose --file /share/compose.yaml "$@" 2>> compose.log; }
up() { compose up --pull never --wait --wait-timeout 240 --remove-orphans; }
podman() { on 1 podman "$@"; }

write_continuously() {
    local n
    for ((n = 0; ; n++)); do
        if on 1 etcdctl --endpoints "127.0.0.1:$((3331 + n % 3))" --command-timeout 2s put "key/$n" value; then echo "key/$n" >> acknowledged; fi
        sleep 0.2
    done
}

has_more_writes() { (($(wc -l < acknowledged) > $1)); }

has_voters() {
    on 1 etcdctl --endpoints 127.0.0.1:3331 member list | awk -F ', ' '{ print $2, $3, $6 }' | sort | diff - <(printf 'started %s false\n' "$@")
}

# check STEP SERVICE…: exactly these nodes are voters, and each has every acknowledged write.
check() {
    local service
    eventually has_voters "${@:2}"
    eventually has_more_writes $(($(wc -l < acknowledged) + 5))
    sort acknowledged > expected
    for service in "${@:2}"; do
        eventually on 1 etcdctl --endpoints "$(podman inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "kv-$service-1"):3331" \
            get --prefix key/ --keys-only
        equal "" "$(sort last.log | comm -13 - expected)"
    done
    ok "$1; all nodes have the $(wc -l < expected) acknowledged writes"
}

own_compose_file() {
    cp "$REPOSITORY/packaging/compose.yaml" share
    up
    compose exec -T kv-1 kvctl status --wait 60s > status.log
    : > acknowledged
    start client write_continuously
    check "packaging/compose.yaml starts three nodes" kv-{1,2,3}

    sed -i -e '/^services:/a\  kv-4: {<<: *node, hostname: kv-4, volumes: ["kv-4:/data"]}' -e '/^volumes:/a\  kv-4:' share/compose.yaml
    up
    check "a fourth joins" kv-{1,2,3,4}
    compose exec -T kv-1 kvctl members remove kv-4 >> status.log
    cp "$REPOSITORY/packaging/compose.yaml" share
    up
    check "it is removed" kv-{1,2,3}

    compose rm --stop --force kv-1 > /dev/null
    podman volume rm kv_kv-1 > /dev/null
    up
    check "a node loses its volume" kv-{1,2,3}

    compose kill
    compose down
    up
    check "all containers are killed and created again" kv-{1,2,3}
    stop client
    compose down --volumes
}

# etcd_service NUMBER: a member as etcd's manual starts it.
etcd_service() {
    cat << END
  etcd$1:
    image: \${IMAGE}
    command: >-
      /usr/local/bin/etcd --name etcd$1 --data-dir /etcd-data
      --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://etcd$1:2379
      --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://etcd$1:2380
    environment:
      ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
      ETCD_INITIAL_CLUSTER_STATE: new
    healthcheck: {test: [CMD, etcdctl, endpoint, health], interval: 5s, start_period: 2m}
    ports: ["127.0.0.1:$((2378 + $1)):2379"]
    volumes: ["etcd$1:/etcd-data"]
END
}

etcd_compose_file() {
    local n archive
    {
        printf 'name: etcd\nvolumes: {etcd1: {}, etcd2: {}, etcd3: {}}\nservices:\n'
        for n in 1 2 3; do etcd_service $n; done
    } > share/compose.yaml
    echo "IMAGE=$image" > share/.env
    up
    compose exec -T etcd1 etcdctl put greeting hello > /dev/null
    equal hello "$(on 1 etcdctl --endpoints 127.0.0.1:2381 get --print-value-only greeting)"
    compose down --volumes
    ok "a Compose file for etcd starts a new cluster"

    archive=$(make_image "$STOCK_ETCD" /usr/bin/etcd{,ctl})
    podman load --quiet < "$archive" > /dev/null
    echo "IMAGE=$STOCK_ETCD" > share/.env
    up
    compose exec -T etcd1 etcdctl put written by-etcd > /dev/null
    compose down
    echo "IMAGE=$image" > share/.env
    up
    for n in 1 2 3; do equal by-etcd "$(compose exec -T etcd$n etcdctl get --print-value-only written)"; done
    compose exec -T etcd2 etcdctl snapshot save /etcd-data/snapshot.db > /dev/null
    equal 2 "$(compose exec -T etcd2 etcdutl snapshot status -w json /etcd-data/snapshot.db | jq .revision)"
    compose down --volumes
    ok "with only the image changed, it takes over etcd's volumes"
}

manual_example() {
    code_block operate/containers.md "In place of etcd's image" 1 > share/compose.yaml
    up
    equal OK "$(compose exec -T etcd etcdctl put greeting hello)"
    compose down
    up
    equal hello "$(compose exec -T etcd etcdctl get --print-value-only greeting)"
    compose down --volumes
    ok "the example of docs/operate/containers.md keeps its data"
}

# serves CONTAINER: through its published port, and to the etcdctl inside it.
serves() {
    eventually on 1 etcdctl --endpoints "$(podman port "$1" 2379)" put from "$1"
    equal "$1" "$(podman exec "$1" etcdctl get --print-value-only from)"
}

# The command lines of the etcd module of Testcontainers for Go.
testcontainers() {
    local name
    podman run --detach --name single --publish 127.0.0.1::2379 "$image" \
        etcd --name=default --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://0.0.0.0:2379 > /dev/null
    serves single
    podman network create cluster > /dev/null
    for name in a b c; do
        podman run --detach --name $name --network cluster --publish 127.0.0.1::2379 "$image" \
            etcd --name=$name --initial-advertise-peer-urls=http://$name:2380 --advertise-client-urls=http://$name:2379 \
            --listen-peer-urls=http://0.0.0.0:2380 --listen-client-urls=http://0.0.0.0:2379 --initial-cluster-state=new \
            --initial-cluster=a=http://a:2380,b=http://b:2380,c=http://c:2380 --initial-cluster-token=token > /dev/null
    done
    for name in a b c; do serves $name; done
    podman rm --force single a b c > /dev/null
    ok "the command lines of Testcontainers start one node and three"
}

default_command() {
    local pid
    podman run --detach --name default "$image" > /dev/null
    eventually podman exec default etcdctl put greeting hello
    pid=$(podman inspect --format '{{.State.Pid}}' default)
    on 1 nsenter --target "$pid" --net ss --no-header --listening --tcp --numeric | awk '{ print $4 }' > listeners
    equal "127.0.0.1:2379 127.0.0.1:2380" "$(grep -vF '[::1]:' listeners | sort | xargs)"
    podman rm --force default > /dev/null
    ok "without a command, it listens only on etcd's loopback ports"
}

boot 1
on 1 systemctl start podman.socket
for name in kv-server kv-server-etcd; do podman load --quiet --input "/release/$name-$VERSION.oci.tar" >> images.log; done
own_compose_file
etcd_compose_file
manual_example
testcontainers
default_command
