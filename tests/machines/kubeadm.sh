# shellcheck shell=bash
# Follows docs/etcd/kubeadm.md on three control plane nodes, there and back, while a client creates objects.

image=kv-server-etcd:$VERSION
patches='patches: {directory: /etc/kubernetes/patches}'

# follow HEADING STEP…: runs each step of a section on all nodes at once.
follow() {
    local step script n jobs
    for step in "${@:2}"; do
        script=$(code_block etcd/kubeadm.md "$1" "$step")
        for n in 1 2 3; do
            on $n timeout 600 bash -ec "$script" >> "steps-$n.log" 2>&1 &
            jobs[n]=$!
        done
        for n in 1 2 3; do wait "${jobs[n]}" || fail "step $step of '$1' has failed on node$n: $(tail -n 5 "steps-$n.log")"; done
    done
}

# Each line of `acknowledged` has an object's name, its resource version and the time.
write_continuously() {
    local n created
    for ((n = 0; ; n++)); do
        if created=$(kubectl --request-timeout 5s create configmap "written-$n" -o jsonpath='{.metadata.name} {.metadata.resourceVersion}'); then
            echo "$created $EPOCHSECONDS" >> acknowledged
        fi
        sleep 1
    done
}

has_more_writes() { (($(wc -l < acknowledged) > $1)); }

# etcdctl_in NUMBER ARGUMENT…: runs the etcdctl of a node's pod.
etcdctl_in() {
    local pki=/etc/kubernetes/pki/etcd
    kubectl -n kube-system exec "etcd-node$1" -- etcdctl --cacert $pki/ca.crt --cert $pki/server.crt --key $pki/server.key "${@:2}"
}

is_ready() {
    kubectl -n kube-system get pod "etcd-node$1" -o json | jq -e --arg image "$2" '.spec.containers[0].image == $image and .status.containerStatuses[0].ready'
}

# check IMAGE STEP: every node runs the image as a voter, and has every acknowledged object at its resource version.
check() {
    local n
    eventually has_more_writes $(($(wc -l < acknowledged) + 2))
    cut -d ' ' -f 1,2 acknowledged | sort > expected
    for n in 1 2 3; do
        eventually is_ready $n "$1"
        eventually etcdctl_in $n get --prefix /registry/configmaps/default/ --keys-only -w json
        equal "" "$(jq -r '.kvs[] | "\(.key | @base64d | sub(".*/"; "")) \(.mod_revision)"' last.log | sort | comm -13 - expected)"
        eventually kubectl --server "https://10.77.0.1$n:6443" --tls-server-name kubernetes get --raw /readyz
    done
    eventually etcdctl_in 1 member list
    equal 3 "$(grep -c ', started, .*, false$' last.log)"
    ok "$2; all nodes have the $(wc -l < expected) acknowledged objects"
}

# longest_pause SINCE
longest_pause() { awk -v last="$1" '$3 >= last { if ($3 - last > most) most = $3 - last; last = $3 } END { print most }' acknowledged; }

check_no_port_is_reported_open() {
    local n
    for n in 1 2 3; do
        kubectl -n kube-system logs "etcd-node$n" > "store-$n.log"
        grep -q 'ready to serve client requests' "store-$n.log" || fail "the log of node$n is incomplete"
        # A busy machine has other findings, which change the exit code.
        kubectl -n kube-system exec "etcd-node$n" -- kvctl --endpoints unix:/run/kv/admin.sock doctor > "doctor-$n.log" 2>&1 || true
        grep -qE '^(nothing is wrong|problem)' "doctor-$n.log" || fail "kvctl doctor did not run: $(< "doctor-$n.log")"
        ! grep -iE 'can reach|without TLS|anonymous' "store-$n.log" "doctor-$n.log" || fail "node$n reports an open port"
    done
    ok "neither the log nor kvctl doctor reports an open port"
}

check_etcd_refuses_the_directory() {
    on 3 'cd /etc/kubernetes; cp manifests/etcd.yaml swapped.yaml; cp etcd.yaml manifests/'
    eventually on 3 'grep -E "invalid database|file size too small" /var/log/pods/kube-system_etcd-*/etcd/*.log'
    on 3 'cd /etc/kubernetes; mv swapped.yaml manifests/etcd.yaml'
    check "$image" "etcd's image does not start on the old database, and the node returns"
}

reset_and_join() {
    on 3 kubeadm reset --force >> kubeadm.log 2>&1
    eventually on 3 '! pgrep -x etcd'
    equal "" "$(on 3 ls -A /var/lib/etcd)"
    eventually etcdctl_in 1 member list
    equal 2 "$(wc -l < last.log)"
    eventually kubectl delete --ignore-not-found node node3
    on 3 rm /etc/kubernetes/etcd.yaml
    join_cluster 3 control-plane "$patches"
    check "$image" "a node joins again after kubeadm reset"
}

# There is only one version of Kubernetes, so a label in the patch makes kubeadm replace the pod.
upgrade() {
    cat > share/upgrade.yaml << END
apiVersion: kubeadm.k8s.io/v1beta4
kind: UpgradeConfiguration
node:
  $patches
  imagePullPolicy: Never
  skipPhases: [addon]
  ignorePreflightErrors: [SystemVerification]
END
    echo '{"metadata": {"labels": {"upgraded": "yes"}}}' | on 2 'cat > /etc/kubernetes/patches/etcd1.json'
    on 2 kubeadm upgrade node --config /share/upgrade.yaml >> kubeadm.log 2>&1
    eventually kubectl -n kube-system wait --for jsonpath='{.metadata.labels.upgraded}'=yes pod/etcd-node2
    check "$image" "kubeadm upgrade keeps the image"
}

start_kubernetes 3 0
load_image "$RELEASE/kv-server-etcd-$VERSION.oci.tar"
for n in 1 2 3; do install_archive $n; done
: > acknowledged
start client write_continuously
check "$STOCK_ETCD" "etcd serves"
etcdctl_in 1 member list | grep -v node3 > members

follow "From etcd" 1 2
stopped=$EPOCHSECONDS
follow "From etcd" 3 4 5 6
check "$image" "the store has replaced etcd"
ok "the API was unavailable for $(longest_pause "$stopped") s"
etcdctl_in 1 snapshot save /var/lib/etcd/test.db >> snapshot.log 2>&1
kubectl -n kube-system exec etcd-node1 -- etcdutl snapshot status /var/lib/etcd/test.db >> snapshot.log
on 1 rm /var/lib/etcd/test.db
ok "the pod's etcdctl and etcdutl work"

check_no_port_is_reported_open
check_etcd_refuses_the_directory
reset_and_join
upgrade

stopped=$EPOCHSECONDS
follow "Back to etcd" 1 2 3
on 3 "cd /etc/kubernetes; sed 's|image: .*|image: $STOCK_ETCD|' kv-server.yaml > etcd.yaml"
follow "Back to etcd" 4
check "$STOCK_ETCD" "etcd is back"
equal "$(< members)" "$(etcdctl_in 1 member list | grep -v node3)"
ok "the API was unavailable for $(longest_pause "$stopped") s"
