# shellcheck shell=bash
# Takes the Helm chart through the life of a cluster, under a write load through its Service.
# shellcheck source=lib/chart.sh
. "$REPOSITORY/tests/machines/lib/chart.sh"

name=kv

upgrade() { run_helm upgrade kv "$chart" --reuse-values "$@"; }

revision() { helm status kv -o json | jq .version; }

as_shop() { kvctl --user shop --password-file shop.txt "$@"; }

lose_volume() {
    kubectl delete pvc data-kv-1 --wait=false > /dev/null
    kubectl delete pod kv-1 > /dev/null
    eventually kubectl wait --for condition=Ready pod kv-1
}

delete_pods() {
    kubectl delete pod "$@" > /dev/null
    eventually kubectl wait --for condition=Ready pod "$@"
}

is_backed_up() { admin backup list -o json | jq -e --argjson revision "$1" '.backups | any(.revision >= $revision)'; }

await_backup() { eventually is_backed_up "$(admin status -o json | jq .revision)"; }

start_namespace restricted
tag_image "docker.io/library/kv-server:$VERSION" docker.io/library/kv-server:next
create_backup_claim

run_helm install kv "$chart"
secret kv-root password > root.txt
secret kv-tls ca.crt > ca.pem
export KVCTL_ENDPOINTS=kv.$namespace.svc:3331 KVCTL_TLS_CA=$PWD/ca.pem
[[ $(kvctl get a 2>&1) == *"anonymous may not read"* ]] || fail "a client needs no login"
export KVCTL_USER=root KVCTL_PASSWORD_FILE=$PWD/root.txt
equal 3 "$(kubectl get pods -o json | jq '[.items[].spec.nodeName] | unique | length')"
helm test kv >> "$WORK/helm.log"
check_cluster 3
ok "without values, three nodes run in three zones, with TLS and authentication, and helm test passes"

on 1 age-keygen 2> /dev/null > backup.key
cat > values.yaml << END
auth:
  roles: {shop: {read: [shop/], write: [shop/]}}
  users: {shop: {roles: [shop]}}
backup: {destination: /backups/kv, existingClaim: backups, encryptTo: [$(on 1 age-keygen -y < backup.key)]}
END
step users-and-backup 3 upgrade --values values.yaml
secret kv-user-shop password > shop.txt
as_shop put shop/a 1 > /dev/null
[[ $(as_shop put other 1 2>&1) == *"shop may not write"* ]] || fail "the role is not enforced"

before=$(pod_ids kv-{0,1,2})
step grow 5 upgrade --set replicaCount=5
step shrink 3 upgrade --set replicaCount=3
three=$(revision)
eventually kubectl wait --for delete pod kv-3 kv-4
step grow-on-old-claims 5 upgrade --set replicaCount=5
step roll-back-to-three 3 run_helm rollback kv "$three"
equal "$before" "$(pod_ids kv-{0,1,2})"

step upgrade 3 upgrade --set image.tag=next,auth.users.guest.roles='{reader}'
equal kv-server:next "$(kubectl get pod kv-0 -o jsonpath='{.spec.containers[0].image}')"
admin user list | grep -q ^guest
step roll-back 3 run_helm rollback kv "$three"
equal "kv-server:$VERSION" "$(kubectl get pod kv-0 -o jsonpath='{.spec.containers[0].image}')"
equal "anonymous root shop" "$(admin user list | cut -f 1 | xargs)"
equal "$(< root.txt)" "$(secret kv-root password)"

step lost-volume 3 lose_volume
step_with_outage two-pods 3 delete_pods kv-1 kv-2

refused 'cannot change the volumes' upgrade kv "$chart" --reuse-values --set persistence.size=20Gi
refused 'TLS cannot be turned' upgrade kv "$chart" --reuse-values --set tls.enabled=false
refused 'only into a new cluster' upgrade kv "$chart" --reuse-values --set restore.from=/backups/other
# Argo CD renders without a cluster, and so with new passwords and another CA.
helm template kv "$chart" -n "$namespace" --show-only templates/passwords.yaml --show-only templates/certificate.yaml > regenerated.yaml
equal 2 "$(kubectl apply -f regenerated.yaml 2>&1 | grep -c 'field is immutable')"
ok "unsafe changes are refused"

await_backup
run_helm uninstall kv
kubectl create secret generic age --from-file identity=backup.key > /dev/null
restore=(kv "$chart" --values values.yaml --set "restore.from=/backups/kv,restore.identitySecret=age,restore.replacesOriginal=true")
refused 'delete the old claims' install "${restore[@]}"
kubectl delete pvc --selector app.kubernetes.io/instance=kv,app.kubernetes.io/name=kv > /dev/null
run_helm install "${restore[@]}"
check_cluster 3
equal 1 "$(as_shop get shop/a)"
kubectl delete secret age > /dev/null
kvctl del shop/a > /dev/null
step after-restore 3 delete_pods kv-0
kvctl get shop/a > /dev/null 2>&1 && fail "the backup was restored again"
await_backup
kvctl backup verify "$WORK/share/$namespace/kv" --identity backup.key > verify.log 2>&1
helm test kv >> "$WORK/helm.log"
ok "a restore has every acknowledged write and the old credentials, and continues the backup"
