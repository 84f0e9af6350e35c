# shellcheck shell=bash
# Control plane hosts with the certificates and command lines that kubeadm generates.
# shellcheck source=../conformance/hosts.sh
. "$(dirname "$0")/../conformance/hosts.sh"

pki=cp1/etc/kubernetes/pki
k() { kubectl --kubeconfig cp1/etc/kubernetes/super-admin.conf --cache-dir cache "$@"; }
has() { [ "$(k get -o name "${@:2}" | wc -l)" = "$1" ]; }
# ctl NUMBER ARGUMENT…: runs etcdctl against one member.
ctl() {
    etcdctl --endpoints "https://$subnet.$1:2379" --cacert $pki/etcd/ca.crt \
        --cert $pki/etcd/healthcheck-client.crt --key $pki/etcd/healthcheck-client.key "${@:2}"
}

# inside HOST COMMAND…: replaces the shell with a command in the network and file system of a host.
inside() { on "$1" unshare "--root=$WORK/$1" "/bin/$2" "${@:3}"; }
kubeadm_on() { (inside "$1" kubeadm "${@:2}" --config /kubeadm.yaml) >> "$1-kubeadm.log" 2>&1; }

# create_host NUMBER ETCD
create_host() {
    connect "cp$1" "$1"
    make_root "cp$1" "etcd=$2" kubeadm=kubeadm kube-apiserver=kube-apiserver kube-controller-manager=kube-controller-manager
    mkdir -p "cp$1/tmp" "cp$1/etc/kubernetes/pki/etcd"
}

manifest() { kubectl patch --local -f "$1/etc/kubernetes/manifests/$2.yaml" --type merge -p '{}' -o json; }

# start_pod HOST NAME [FLAG…]: runs the command of a static pod.
start_pod() {
    local command
    mapfile -t command < <(manifest "$1" "$2" | jq -r '.spec.containers[0].command[]')
    start "$1-$2" inside "$1" "${command[@]}" "${@:3}"
}

# probe HOST KIND: runs a probe of the host's etcd pod.
probe() {
    local url
    url=$(manifest "$1" etcd | jq -r --arg kind "$2Probe" \
        '.spec.containers[0] | .ports[0].containerPort as $port | .[$kind].httpGet | "http://\(.host):\($port)\(.path)"')
    (on "$1" curl -fsS --max-time 15 "$url")
}

wait_for_etcd() {
    local kind
    for kind in startup readiness liveness; do eventually probe "$1" $kind; done
}

# Creates a host's Node and the mirror pod of its member, through whose annotations kubeadm finds the cluster.
register() {
    jq -n --arg host "$1" '{apiVersion: "v1", kind: "Node", metadata: {name: $host}}' | k create -f - > /dev/null
    manifest "$1" etcd | jq --arg host "$1" '.metadata.name += "-" + $host | .spec.nodeName = $host |
        .spec.tolerations = [{operator: "Exists"}] | .metadata.annotations["kubernetes.io/config.mirror"] = "mirror"' | k create -f - > /dev/null
}

# start_control_plane COMPACTION_INTERVAL
start_control_plane() {
    start_pod cp1 kube-apiserver --event-ttl=15s --lease-reuse-duration-seconds=1 "--etcd-compaction-interval=$1"
    eventually k get --raw /readyz
    start_pod cp1 kube-controller-manager --leader-elect=false --kube-api-qps=200
}

# join NUMBER ETCD: kubeadm adds a learner, writes the manifest, and promotes the member once it has started.
join() {
    local host=cp$1 file joining
    create_host "$1" "$2"
    for file in {ca,front-proxy-ca,etcd/ca}.{crt,key} sa.{key,pub}; do cp "$pki/$file" "$host/etc/kubernetes/pki/$file"; done
    cp cp1/etc/kubernetes/admin.conf "$host/etc/kubernetes"
    cat > "$host/kubeadm.yaml" << END
apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
nodeRegistration: {name: $host, criSocket: "unix:///none"}
controlPlane: {localAPIEndpoint: {advertiseAddress: $subnet.$1}}
discovery: {file: {kubeConfigPath: /etc/kubernetes/admin.conf}}
timeouts: {discovery: 30s}
END
    kubeadm_on "$host" join phase control-plane-prepare certs
    kubeadm_on "$host" join phase etcd-join &
    joining=$!
    eventually test -s "$host/etc/kubernetes/manifests/etcd.yaml"
    start_pod "$host" etcd
    wait $joining
    wait_for_etcd "$host"
    register "$host"
}

# Creates the first host, on etcd.
init() {
    create_host 1 etcd
    cat > cp1/kubeadm.yaml << END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
nodeRegistration: {name: cp1, criSocket: "unix:///none"}
localAPIEndpoint: {advertiseAddress: $subnet.1}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version -o short | grep -oE '^v[0-9.]+')
controlPlaneEndpoint: $subnet.1:6443
END
    kubeadm_on cp1 init phase certs all
    kubeadm_on cp1 init phase kubeconfig all
    kubeadm_on cp1 init phase etcd local
    kubeadm_on cp1 init phase control-plane all
    start_pod cp1 etcd
    wait_for_etcd cp1
    start_control_plane 1h
    register cp1
    kubeadm_on cp1 init phase upload-config all
    kubeadm_on cp1 init phase bootstrap-token
}
