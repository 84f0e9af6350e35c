# shellcheck shell=bash
# Installs packaging/kubernetes.yaml of release 0.7.0, upgrades it in place, and then moves its volumes to the Helm chart.
# shellcheck source=lib/chart.sh
. "$REPOSITORY/tests/machines/lib/chart.sh"

name=kv
commit=38feb4a2ba0c491d8e0b1ab8645f927a0e78fe76
programs=$CACHE/../releases/0.7.0/build/debug
[ -x "$programs/kv-server" ] || fail "release 0.7.0 is not built: run cargo test --test processes release_builds -- --ignored"

load_old_image() {
    local file
    install -D -t "$WORK/share/old" "$programs"/{kv-server,kvctl}
    file=$(SETUP='mkdir bin; ln -s -t bin /usr/local/bin/{kv-server,kvctl}' make_image old:1 /share/old/{kv-server,kvctl})
    on 1 podman load --quiet < "$file" > /dev/null
    { echo FROM docker.io/library/old:1; git -C "$REPOSITORY" show $commit:packaging/Containerfile | grep -E '^(USER|ENV|ENTRYPOINT)'; } |
        on 1 podman build --quiet --pull=never --network=none --tag docker.io/library/kv-server:0.7.0 - > /dev/null
    on 1 podman save --quiet docker.io/library/kv-server:0.7.0 > old.tar
    load_image old.tar
}

# apply FILE: the backup goes to a directory instead of a bucket.
apply() {
    sed -e 's|^\( *\)- {name: tmp, mountPath: /tmp}|&\n\1- {name: backups, mountPath: /backups}|' \
        -e 's|^\( *\)- {name: tmp, emptyDir: {}}|&\n\1- {name: backups, persistentVolumeClaim: {claimName: backups}}|' "$1" |
        kubectl apply --warnings-as-errors -f - > /dev/null
    kubectl rollout status statefulset kv --timeout 10m > /dev/null
}

start_namespace restricted
load_old_image
create_backup_claim
{
    kvctl tls init --host "*.kv-nodes.$namespace.svc" --host "kv.$namespace.svc"
    kvctl tls user app
    kubectl create secret generic kv-tls --from-file tls.crt=certs/node-shared.pem --from-file tls.key=certs/node-shared.key \
        --from-file ca.crt=certs/ca.pem
    kubectl create secret generic kv-backup --from-literal DESTINATION=/backups/kv --from-file certs/ca.pem \
        --from-literal "RECIPIENT=$(on 1 'age-keygen | age-keygen -y')"
} > secrets.log 2>&1
export KVCTL_ENDPOINTS=kv.$namespace.svc:3331 KVCTL_TLS_CA=$PWD/certs/ca.pem
export KVCTL_TLS_CERT=$PWD/certs/user-app.pem KVCTL_TLS_KEY=$PWD/certs/user-app.key

git -C "$REPOSITORY" show $commit:packaging/kubernetes.yaml > old.yaml
apply old.yaml
equal "kvctl 0.7.0" "$(admin --version)"
step upgrade 3 apply "$REPOSITORY/packaging/kubernetes.yaml"
equal "kvctl $VERSION" "$(admin --version)"
admin --yes upgrade finish > /dev/null 2>&1

kubectl delete -f "$REPOSITORY/packaging/kubernetes.yaml" --cascade=foreground > /dev/null
run_helm install kv "$chart" --set auth.enabled=false,tls.existingSecret=kv-tls,tls.clientAuth=true
check_cluster 3
helm test kv >> "$WORK/helm.log"
step grow 5 run_helm upgrade kv "$chart" --reuse-values --set replicaCount=5
step shrink 3 run_helm upgrade kv "$chart" --reuse-values --set replicaCount=3
ok "the chart runs on the manifest's volumes, with client certificates"
