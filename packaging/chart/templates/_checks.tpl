{{/* The refusals that values.schema.json cannot express, or not with a reason. */}}

{{- define "kv.checkValues" -}}
{{- $kv := include "kv.facts" . | fromYaml }}
{{- $values := .Values }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $kv.name) }}
{{- fail (printf "the name %s must begin with a letter, and have at most 52 letters, digits and hyphens: set fullnameOverride" $kv.name) }}
{{- end }}
{{- /* Subcharts share only this map. An alias cannot be part of the name, because that would rename existing releases. */}}
{{- if hasKey .Release (print "kv-server/" $kv.name) }}
{{- fail (printf "two aliases of this chart have the name %s: set nameOverride for each but the one that is installed already" $kv.name) }}
{{- end }}
{{- $_ := set .Release (print "kv-server/" $kv.name) true }}
{{- range $values.standbys }}
{{- if not (has . $kv.pods) }}
{{- fail (printf "standbys has %q, but the pods are %s" . (join ", " $kv.pods)) }}
{{- end }}
{{- end }}
{{- $voters := sub (int $values.replicaCount) (len $values.standbys) | int }}
{{- if and $values.standbys (has $voters (list 0 2)) }}
{{- fail (printf "standbys leaves %d voters: leave 1, or at least 3" $voters) }}
{{- end }}
{{- if and $values.standbys $values.bitnami.enabled }}
{{- fail "standbys cannot be used with bitnami.enabled, because etcd's learners never become ready" }}
{{- end }}
{{- if eq $voters 2 }}
{{- fail "replicaCount is 2, so writes would stop whenever either node restarts: use 1 or 3" }}
{{- end }}
{{- if regexMatch "^v?0\\.[0-5]\\." $values.image.tag }}
{{- fail (printf "image.tag is %s, but the chart needs release 0.6.0 or later" $values.image.tag) }}
{{- end }}
{{- range $label, $_ := $values.podLabels }}
{{- if hasKey $kv.selector $label }}
{{- fail (printf "podLabels has %s, by which the pods are selected: remove it" $label) }}
{{- end }}
{{- end }}
{{- if and (not $values.bitnami.enabled) (or $values.bitnami.peerTLS $values.bitnami.migrateBack) }}
{{- fail "bitnami.peerTLS and bitnami.migrateBack need bitnami.enabled" }}
{{- end }}

{{- with $values.backup }}
{{- $continues := or $.Release.IsUpgrade (eq (clean .destination) (clean $values.restore.from)) }}
{{- $isChosen := or .encryptTo .noEncryption (join " " .extraArgs | contains "encrypt") }}
{{- if and (hasPrefix "s3://" .destination) (not (or $isChosen $continues)) }}
{{- fail "the bucket would hold all values and password hashes unencrypted: set backup.encryptTo, or backup.noEncryption" }}
{{- end }}
{{- end }}

{{- with $values.tls }}
{{- if and .existingSecret .certManager.issuerRef }}
{{- fail "set only one of tls.existingSecret and tls.certManager.issuerRef" }}
{{- else if and (or .existingSecret .certManager.issuerRef) (not $kv.tlsSecret) }}
{{- fail "a certificate is configured, but TLS is off: set tls.enabled" }}
{{- else if and .clientAuth (or (not $kv.tls) $kv.generatesTLS) }}
{{- fail "tls.clientAuth needs tls.enabled, and a CA that can sign your clients' certificates: set tls.existingSecret or tls.certManager.issuerRef" }}
{{- end }}
{{- end }}

{{- if and (or $values.auth.enabled $values.tls.clientAuth) (not $kv.peerTLS) (not $values.networkPolicy.enabled) }}
{{- fail "without TLS between the nodes, any pod could bypass authentication through the peer port: keep networkPolicy.enabled" }}
{{- end }}

{{- with $values.auth }}
{{- $builtIn := list "root" "operator" "reader" "backup" }}
{{- if and (not .enabled) (or .users .roles .existingSecret) }}
{{- fail "auth.users, auth.roles and auth.existingSecret need auth.enabled" }}
{{- else if hasKey .users "root" }}
{{- fail "auth.users has root, which always exists: set its password with auth.existingSecret" }}
{{- end }}
{{- range $role, $_ := .roles }}
{{- if has $role $builtIn }}
{{- fail (printf "auth.roles has %s, which is built in: choose another name" $role) }}
{{- end }}
{{- end }}
{{- range $user, $it := .users }}
{{- range $it.roles }}
{{- if not (or (has . $builtIn) (eq . "metrics") (hasKey $values.auth.roles .)) }}
{{- fail (printf "the user %s has the role %s, which is not in auth.roles" $user .) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- range $user, $it := $kv.passwords }}
{{- if and $it.isGenerated (not (regexMatch "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$" $user)) }}
{{- fail (printf "no Secret can be named after the user %s: set its existingSecret" $user) }}
{{- end }}
{{- end }}

{{- range $value, $place := dict "backup.destination" $values.backup.destination "restore.from" $values.restore.from }}
{{- if and (hasPrefix "/" $place) (not $values.backup.existingClaim) }}
{{- fail (printf "%s is a directory, which needs backup.existingClaim" $value) }}
{{- end }}
{{- end }}
{{- with $values.restore }}
{{- if and (not .from) (or .to .identitySecret .replacesOriginal) }}
{{- fail "restore.to, restore.identitySecret and restore.replacesOriginal need restore.from" }}
{{- else if and .earlierUsers (not .to) }}
{{- fail "restore.earlierUsers needs restore.to" }}
{{- else if and .from (eq (clean .from) (clean $values.backup.destination)) (not .replacesOriginal) }}
{{- fail "this cluster would write to the backup that it is restored from: set restore.replacesOriginal if the original is gone, or else another backup.destination" }}
{{- end }}
{{- end }}
{{- end }}

{{/* Compares the values with what is in the cluster. */}}
{{- define "kv.checkChanges" -}}
{{- $kv := include "kv.facts" . | fromYaml }}
{{- $set := include "kv.live" (list . "apps/v1" "StatefulSet" $kv.name) | fromJson }}
{{- $claim := printf "data-%s-0" $kv.name }}
{{- $hasData := include "kv.live" (list . "v1" "PersistentVolumeClaim" $claim) | fromJson }}
{{- $record := dig "metadata" "annotations" "kv-server/record" "" $set }}

{{- if .Values.bitnami.migrateBack }}
{{- range $kv.pods }}
{{- if include "kv.live" (list $ "v1" "Pod" .) | fromJson }}
{{- fail (printf "the pod %s still exists, but all nodes must be stopped first: kubectl scale statefulset %s --replicas 0" . $kv.name) }}
{{- end }}
{{- end }}
{{- end }}

{{- if $record }}
{{- include "kv.checkRecord" (list . (fromJson $record) (include "kv.record" . | fromJson)) }}
{{- include "kv.checkRollout" (list . $set) }}
{{- else if $set }}
{{- fail (printf "the StatefulSet %s is not from this chart, and its pods cannot be replaced one at a time: scale it to 0 and delete it first. For Bitnami's, follow docs/etcd/bitnami.md, or its pods may remove their members" $kv.name) }}
{{- else if $hasData }}
{{- if $kv.restore }}
{{- fail (printf "the claim %s exists, but a backup is restored only into a new cluster: delete the old claims, or remove restore.from if their data is complete" $claim) }}
{{- end }}
{{- $scheme := include "kv.live" (list . "v1" "ConfigMap" (print $kv.name "-record")) | fromJson | dig "data" "peerScheme" $kv.peerScheme }}
{{- if and (ne $scheme $kv.peerScheme) (not .Values.bitnami.enabled) }}
{{- fail (printf "the claim %s exists, and its members are registered with %s, so TLS cannot be turned on or off: restore the old value of tls.enabled, or delete the old claims" $claim $scheme) }}
{{- end }}
{{- $next := printf "data-%s-%d" $kv.name (len $kv.pods) }}
{{- $isKnown := include "kv.live" (list . "v1" "ConfigMap" (print $kv.name "-members")) | fromJson }}
{{- if and (not $isKnown) (include "kv.live" (list . "v1" "PersistentVolumeClaim" $next) | fromJson) }}
{{- fail (printf "the claim %s exists, and if it belongs to a member, that would count as a failed voter: raise replicaCount, or delete the claim if it is left from scaling down" $next) }}
{{- end }}
{{- $root := dig "root" dict ($kv.passwords | default dict) }}
{{- if and .Values.bitnami.enabled $root.isGenerated (not (dig "data" $root.key "" (include "kv.live" (list . "v1" "Secret" $root.secret) | fromJson))) }}
{{- fail (printf "the claim %s exists, but the Secret %s with its root password does not, and a new password would lock its clients out: set auth.existingSecret, or auth.enabled=false if etcd had no users" $claim $root.secret) }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Takes (list $ STATEFULSET). Kubernetes replaces the pods from the highest ordinal down. It waits for those that it has passed, but
ignores unready ones further down, and a disruption budget does not apply.
*/}}
{{- define "kv.checkRollout" -}}
{{- $root := first . }}
{{- $set := last . }}
{{- $voters := list }}
{{- range until (int $set.spec.replicas) }}
{{- $voters = append $voters (printf "%s-%d" $set.metadata.name .) }}
{{- end }}
{{- range $root.Values.standbys }}
{{- $voters = without $voters . }}
{{- end }}
{{- $count := len $voters }}
{{- $restarts := ne (dig "metadata" "annotations" "kv-server/pods" "" $set) (include "kv.node" $root | sha256sum) }}
{{- $isManual := eq (dig "spec" "updateStrategy" "type" "" $set) "OnDelete" }}
{{- $isForced := eq (int $root.Values.forceRollout) (int $root.Release.Revision) }}
{{- if and $restarts (ge $count 3) (not (or $isManual $isForced)) }}
{{- $unready := list }}
{{- $ignored := list }}
{{- range $name := $voters }}
{{- $pod := include "kv.live" (list $root "v1" "Pod" $name) | fromJson }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list $pod }}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp)) }}
{{- end }}
{{- if $isReady }}
{{- $ignored = $unready }}
{{- else }}
{{- $unready = append $unready $name }}
{{- end }}
{{- end }}
{{- $spare := div (sub $count 1) 2 }}
{{- /* With more, the quorum is lost already, and the change may be the remedy. */}}
{{- if and (eq (len $ignored) $spare) (eq (len $unready) $spare) }}
{{- fail (printf "this change restarts the pods, which would stop all writes while %s %s not ready: repair that first, or see \"Upgrade while a pod is down\" in docs/operate/helm.md. To accept the outage, add --set forceRollout=%d" (join " and " $ignored) (ternary "is" "are" (eq (len $ignored) 1)) (int $root.Release.Revision)) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes (list $ OLD NEW), with two results of `kv.record`. */}}
{{- define "kv.checkRecord" -}}
{{- $root := first . }}
{{- $old := index . 1 }}
{{- $new := last . }}
{{- if or (ne $old.domain $new.domain) (not (deepEqual $old.selector $new.selector)) }}
{{- fail (printf "bitnami.enabled, clusterDomain and nameOverride cannot be changed, because the members are registered under %s: restore a backup into a new release" $old.domain) }}
{{- else if or (ne $old.tls $new.tls) (ne $old.peerTLS $new.peerTLS) }}
{{- fail "TLS cannot be turned on or off, because restarted nodes would lose their peers and clients: restore a backup into a new release" }}
{{- else if and $old.auth (not $new.auth) }}
{{- fail "auth.enabled cannot be turned off, because that would open the store to everyone: grant a role to the user anonymous in auth.users instead" }}
{{- else if not (deepEqual $old.persistence $new.persistence) }}
{{- fail (printf "Kubernetes cannot change the volumes of a StatefulSet, which has %s: see \"Enlarge the volumes\" in docs/operate/helm.md" (toJson $old.persistence)) }}
{{- else if and $new.restore (not (deepEqual $old.restore $new.restore)) }}
{{- fail "a backup is restored only into a new cluster: uninstall the release and delete its claims first, or install another release" }}
{{- else if ne $old.tlsSecret $new.tlsSecret }}
{{- $cas := list }}
{{- range list $old.tlsSecret $new.tlsSecret }}
{{- $secret := include "kv.live" (list $root "v1" "Secret" .) | fromJson }}
{{- $cas = append $cas (regexFindAll "MI[A-Za-z0-9+/=]+" (dig "data" "ca.crt" "" $secret | b64dec | nospace) -1 | uniq) }}
{{- end }}
{{- $both := concat (first $cas) (last $cas) }}
{{- if and (first $cas) (eq (len $both) (len (uniq $both))) }}
{{- fail (printf "the Secret %s has no CA in common with %s, so restarted nodes would lose their peers: see \"Change the CA\" in docs/operate/helm.md" $new.tlsSecret $old.tlsSecret) }}
{{- end }}
{{- end }}
{{- end }}
