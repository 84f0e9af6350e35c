# shellcheck shell=bash
# Follows docs/etcd/bitnami.md there and back. A chart with the names, labels and volumes of Bitnami's stands in for it, and runs Debian's etcd.
# shellcheck source=lib/chart.sh
. "$REPOSITORY/tests/machines/lib/chart.sh"

write_stand_in() {
    mkdir -p etcd/templates
    echo '{apiVersion: v2, name: etcd, version: 1.0.0}' > etcd/Chart.yaml
    cat > etcd/templates/all.yaml << 'END'
{{- $name := print .Release.Name "-etcd" }}
{{- $domain := printf "%s-headless.%s.svc.cluster.local" $name .Release.Namespace }}
{{- $labels := dict "app.kubernetes.io/name" "etcd" "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/component" "etcd" | toJson }}
apiVersion: v1
kind: Secret
metadata: {name: {{ $name }}}
data: {etcd-root-password: {{ b64enc "root's" }}}
---
apiVersion: v1
kind: Secret
metadata: {name: {{ $name }}-jwt-token}
data: {jwt-token.pem: {{ genPrivateKey "rsa" | b64enc }}}
{{- range list $name (print $name "-headless") }}
---
apiVersion: v1
kind: Service
metadata: {name: {{ . }}}
spec:
  {{- if ne . $name }}
  clusterIP: None
  publishNotReadyAddresses: true
  {{- end }}
  selector: {{ $labels }}
  ports: [{name: client, port: 2379, targetPort: client}, {name: peer, port: 2380, targetPort: peer}]
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $name }}}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ $name }}-headless
  podManagementPolicy: Parallel
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata: {labels: {{ $labels }}}
    spec:
      enableServiceLinks: false
      securityContext: {runAsUser: 1001, runAsGroup: 1001, fsGroup: 1001}
      containers:
        - name: etcd
          image: {{ .Values.image }}
          command: [etcd]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ETCD_NAME, value: $(POD)}
            - {name: ETCD_DATA_DIR, value: /bitnami/etcd/data}
            - {name: ETCD_AUTH_TOKEN, value: "jwt,priv-key=/token/jwt-token.pem,sign-method=RS256,ttl=10m"}
            - {name: ETCD_LISTEN_CLIENT_URLS, value: "http://0.0.0.0:2379"}
            - {name: ETCD_LISTEN_PEER_URLS, value: "http://0.0.0.0:2380"}
            - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "http://$(POD).{{ $domain }}:2379,http://{{ $name }}.{{ .Release.Namespace }}.svc.cluster.local:2379"}
            - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "http://$(POD).{{ $domain }}:2380"}
            {{- if gt (int .Values.replicaCount) 1 }}
            - {name: ETCD_INITIAL_CLUSTER_TOKEN, value: etcd-cluster-k8s}
            - name: ETCD_INITIAL_CLUSTER
              value: {{ range until (int .Values.replicaCount) }}{{ if . }},{{ end }}{{ $name }}-{{ . }}=http://{{ $name }}-{{ . }}.{{ $domain }}:2380{{ end }}
            {{- end }}
          ports: [{name: client, containerPort: 2379}, {name: peer, containerPort: 2380}]
          readinessProbe: {httpGet: {path: /health, port: client}, periodSeconds: 3, timeoutSeconds: 3}
          volumeMounts: [{name: data, mountPath: /bitnami/etcd}, {name: token, mountPath: /token}]
      volumes: [{name: token, secret: {secretName: {{ $name }}-jwt-token}}]
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}}]
END
}

# ctl USER:PASSWORD ARGUMENT…: etcd's own client, through the Service.
ctl() {
    on 1 etcdctl --endpoints "$(kubectl get service "$name" -o jsonpath='{.spec.clusterIP}'):2379" --dial-timeout 20s --command-timeout 20s \
        ${1:+--user "$1"} "${@:2}"
}

root() { ctl "root:root's" "$@"; }

# Prints all keys with their revisions and leases, and all users and roles.
contents() {
    root get --prefix '' -w json | jq -c '.kvs[]'
    root user list
    root user get app
    root role get app
    ctl app:secret get app/1
}

# install_etcd RELEASE COUNT
install_etcd() {
    local n
    name=$1-etcd
    run_helm install "$1" ./etcd --set "replicaCount=$2,image=$STOCK_ETCD"
    eventually ctl '' user add "root:root's"
    {
        ctl '' user add app:secret
        ctl '' role add app
        ctl '' role grant-permission app --prefix readwrite app/
        ctl '' user grant-role app app
        ctl '' auth enable
        root put leased 1 --lease "$(root lease grant 86400 | cut -d ' ' -f 2)"
        for n in {1..10}; do ctl app:secret put "app/$n" "$n"; done
    } >> etcd.log 2>&1
    contents > before
    # Bitnami's scripts keep this file beside etcd's.
    echo 1234 > "$(volume_of "$namespace" "data-$name-0")/data/member_id"
}

stop_pods() {
    kubectl scale statefulset "$name" --replicas 0 > /dev/null
    kubectl wait --for delete pod --selector "app.kubernetes.io/instance=${name%-etcd},app.kubernetes.io/name=etcd" --timeout 4m > /dev/null
}

# adopt RELEASE
adopt() {
    refused 'not from this chart' upgrade "$1" "$chart" --reset-values --set bitnami.enabled=true
    stop_pods
    kubectl delete statefulset "$name" > /dev/null
    run_helm upgrade "$1" "$chart" --reset-values --set bitnami.enabled=true
    eventually contents
    diff before last.log
    [[ $(ctl '' get app/1 2>&1) == *"user name is empty"* ]] || fail "a client needs no login"
    check_cluster 3
    helm test "$1" >> "$WORK/helm.log"
}

lose_volume() {
    kubectl delete pvc "data-$name-0" --wait=false > /dev/null
    kubectl delete pod "$name-0" > /dev/null
    eventually kubectl wait --for condition=Ready pod "$name-0"
}

start_namespace baseline
write_stand_in

install_etcd single 1
adopt single
run_helm uninstall single
ok "a single member is adopted with all keys and users, and grows to three"

install_etcd shop 3
adopt shop
ok "three members are adopted with all keys and users"

secret shop-etcd etcd-root-password > root.txt
export KVCTL_ENDPOINTS=shop-etcd.$namespace.svc:2379 KVCTL_USER=root KVCTL_PASSWORD_FILE=$PWD/root.txt KVCTL_ALLOW_PLAINTEXT_SECRETS=true
step grow 5 run_helm upgrade shop "$chart" --reuse-values --set replicaCount=5
step shrink 3 run_helm upgrade shop "$chart" --reuse-values --set replicaCount=3
step lost-volume 3 lose_volume
step upgrade 3 run_helm upgrade shop "$chart" --reuse-values --set 'auth.users.new.roles={reader}'

contents > before
refused 'must be stopped first' upgrade shop "$chart" --reuse-values --set bitnami.migrateBack=true
stop_pods
run_helm upgrade shop "$chart" --reuse-values --set bitnami.migrateBack=true --wait-for-jobs
kubectl logs --selector app.kubernetes.io/name=etcd-tool,batch.kubernetes.io/job-name > back.log
equal 3 "$(grep -oE 'cluster [0-9a-f]+' back.log | uniq -c | awk '{ print $1 }')"
run_helm rollback shop 1
equal "$STOCK_ETCD" "$(kubectl get pod shop-etcd-0 -o jsonpath='{.spec.containers[0].image}')"
eventually contents
diff before last.log
root put back 1 > /dev/null
ok "etcd runs on the volumes again, with all keys and users"
