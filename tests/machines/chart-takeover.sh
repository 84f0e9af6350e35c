# shellcheck shell=bash
# Runs the chart's procedures of docs/operate/sites.md: a standby, a takeover from one volume, and the return of another.
# shellcheck source=lib/chart.sh
. "$REPOSITORY/tests/machines/lib/chart.sh"

name=kv

survivor() { kubectl exec kv-3 -- kvctl "$@"; }

is_superseded() { kubectl logs "$1" -c kv | grep 'superseded by a takeover'; }

# One of three voters cannot vouch for all that they have acknowledged.
lists_incompletely() {
    local status=0
    survivor members lost-writes || status=$?
    ((status == 6))
}

has_continued_backup() {
    kvctl backup verify "$WORK/share/$namespace/kv" -o json > /dev/null &&
        kvctl log --backup "$WORK/share/$namespace/kv" after | grep takeover
}

lose_the_voters() {
    kubectl cordon --selector kubernetes.io/hostname > /dev/null
    kubectl delete pvc data-kv-{0,1} --wait=false > /dev/null
    kubectl delete pod kv-{0,1,2} > /dev/null
}

start_namespace restricted
create_backup_claim
run_helm install kv "$chart" --set 'replicaCount=4,standbys={kv-3},backup.existingClaim=backups,backup.destination=/backups/kv'
secret kv-tls ca.crt > ca.pem
secret kv-root password > root.txt
export KVCTL_ENDPOINTS=kv.$namespace.svc:3331 KVCTL_TLS_CA=$PWD/ca.pem KVCTL_USER=root KVCTL_PASSWORD_FILE=$PWD/root.txt
equal kv-3 "$(admin members list | awk '$4 == "learner" { print $5 }')"
under_load before true
survivor get load/before/0 > /dev/null

lose_the_voters
survivor members takeover --yes
eventually kvctl put after takeover
eventually has_continued_backup
ok "the standby has taken over, and the backup continues"

kubectl uncordon --selector kubernetes.io/hostname > /dev/null
eventually is_superseded kv-2
eventually lists_incompletely
survivor members rejoin --yes
eventually kubectl wait --for condition=Ready pod kv-{0,1,2}
step switch-back 4 survivor members switch kv-{0,1,2,3} --wait 2m

# The usual case: the other pods are running, on empty volumes, and the survivor has restarted.
kubectl delete pvc data-kv-{1,2,3} --wait=false > /dev/null
kubectl delete pod kv-{0,1,2,3} > /dev/null
eventually kubectl wait --for jsonpath=.status.phase=Running pod kv-{0,1,2,3}
admin members takeover --yes
eventually kubectl wait --for condition=Ready pod kv-{0,1,2,3}
step one-volume 4 admin members switch kv-{0,1,2,3} --wait 2m
