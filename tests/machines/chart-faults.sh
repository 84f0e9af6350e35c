# shellcheck shell=bash
# Changes a release of the Helm chart while it is broken, and runs the procedures of docs/operate/helm.md for passwords, CAs and volumes.
# shellcheck source=lib/chart.sh
. "$REPOSITORY/tests/machines/lib/chart.sh"

name=kv

upgrade() { run_helm upgrade kv "$chart" --reuse-values "$@"; }

has_crashed() { kubectl get pod "$1" -o json | jq -e '.status.containerStatuses | any(.restartCount > 0)'; }

# set_password TEXT
set_password() {
    echo "$1" > root.txt
    kubectl create secret generic root --from-file password=root.txt --dry-run=client -o yaml | kubectl apply -f - > /dev/null
}

# use_certificate SECRET CERTIFICATE KEY CA
use_certificate() {
    kubectl create secret generic "$1" --from-file "tls.crt=$2" --from-file "tls.key=$3" --from-file "ca.crt=$4" > /dev/null
    upgrade --set "tls.existingSecret=$1"
}

change_ca() {
    use_certificate both-cas old.crt old.key ca.pem
    use_certificate new-certificate certs/node-shared.{pem,key} ca.pem
    use_certificate new-ca certs/node-shared.{pem,key} certs/ca.pem
}

enlarge() {
    kubectl delete statefulset kv --cascade=orphan > /dev/null
    upgrade --set persistence.size=20Gi
}

resume_rollout() {
    kubectl patch statefulset kv -p '{"spec": {"updateStrategy": {"type": "RollingUpdate"}}}' > /dev/null
    kubectl rollout status statefulset kv --timeout 10m > /dev/null
}

is_kept_out() { kubectl -n "$namespace-copy" logs kv-2 -c kv | grep 'another cluster token'; }

# Restores the objects and the volume of kv-2 under another name, as Velero does, while the original cannot start.
restart_beside_a_copy() {
    local node volume copy=$namespace-copy
    node=$(kubectl get pod kv-2 -o jsonpath='{.spec.nodeName}')
    volume=$(kubectl get pv "$(kubectl get pvc data-kv-2 -o jsonpath='{.spec.volumeName}')" -o json | jq -r '.spec | (.local // .hostPath).path')
    { kubectl get secrets,configmaps -o json; kubectl get pod kv-2 -o json; } > objects.json
    kubectl cordon "$node" > /dev/null
    kubectl delete pod kv-2 > /dev/null
    on "${node#node}" cp -a "$volume" "$volume-copy"
    kubectl create namespace "$copy" > /dev/null
    jq --arg copy "$copy" --arg path "$volume-copy" '(.items[]? // .) | select(.metadata.name != "kube-root-ca.crt")
        | .metadata |= {name, labels, namespace: $copy} | del(.status)
        | (.spec.volumes[]? | select(.name == "data")) = {name: "data", hostPath: {$path}}' objects.json | kubectl create -f - > /dev/null
    eventually is_kept_out
    kubectl uncordon "$node" > /dev/null
    eventually kubectl wait --for condition=Ready pod kv-2
}

start_namespace restricted
set_password first
run_helm install kv "$chart" --set replicaCount=1,auth.existingSecret=root
secret kv-tls ca.crt > ca.pem
export KVCTL_ENDPOINTS=kv.$namespace.svc:3331 KVCTL_TLS_CA=$PWD/ca.pem KVCTL_USER=root KVCTL_PASSWORD_FILE=$PWD/root.txt

helm upgrade kv "$chart" --reuse-values --set 'extraArgs={--no-such-flag}' >> "$WORK/helm.log"
eventually has_crashed kv-0
run_helm rollback kv 1
ok "a rollback works while the only node is down"

step one-to-three 3 upgrade --set replicaCount=3

set_password second
eventually kvctl put a 1
ok "the nodes follow a changed password"

node=$(kubectl get pod kv-0 -o jsonpath='{.spec.nodeName}')
kubectl cordon "$node" > /dev/null
kubectl delete pod kv-0 > /dev/null
refused 'kv-shrink' upgrade kv "$chart" --reuse-values --set replicaCount=1
healthy=$(pod_ids kv-1 kv-2)
refused 'while kv-0 is not ready' upgrade kv "$chart" --reuse-values --set resources.limits.memory=2Gi
kvctl put a 2 > /dev/null
kubectl patch statefulset kv -p '{"spec": {"updateStrategy": {"type": "OnDelete", "rollingUpdate": null}}}' > /dev/null
helm upgrade kv "$chart" --reuse-values --set resources.limits.memory=2Gi >> "$WORK/helm.log"
kubectl delete pod kv-0 > /dev/null
kubectl uncordon "$node" > /dev/null
eventually kubectl wait --for condition=Ready pod kv-0
equal "$healthy" "$(pod_ids kv-1 kv-2)"
step upgrade-with-a-pod-down 3 resume_rollout
equal 3 "$(kubectl get statefulset kv -o jsonpath='{.spec.replicas}')"
check_cluster 3
ok "scaling down to a node that is down is refused"

step copy-of-the-namespace 3 restart_beside_a_copy
kubectl delete namespace "$namespace-copy" --wait=false > /dev/null

kvctl tls init --host "*.kv-nodes.$namespace.svc" --host "kv.$namespace.svc" > /dev/null 2>&1
secret kv-tls tls.crt > old.crt
secret kv-tls tls.key > old.key
cat certs/ca.pem >> ca.pem
step change-ca 3 change_ca
step enlarge 3 enlarge
step three-to-one 1 upgrade --set replicaCount=1

kubectl delete pvc data-kv-0 --wait=false > /dev/null
kubectl delete pod kv-0 > /dev/null
eventually kubectl wait --for condition=Ready pod kv-0
eventually kvctl put a 1
[[ $(env -u KVCTL_USER kvctl get a 2>&1) == *"anonymous may not read"* ]] || fail "the new cluster is open"
ok "a cluster that has lost all its volumes requires a login again"
