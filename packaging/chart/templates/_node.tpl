{{/* The pod of a node. */}}
{{- define "kv.node" -}}
{{- $kv := include "kv.facts" . | fromYaml }}
{{- $socket := printf "unix:%s/admin.sock" $kv.dataDir }}
{{- $hasSetup := or .Values.auth.enabled $kv.restore -}}
metadata:
  labels: {{- merge (dict) $kv.selector .Values.podLabels | toYaml | nindent 4 }}
  annotations:
    {{- merge (dict "kubectl.kubernetes.io/default-container" "kv") .Values.podAnnotations | toYaml | nindent 4 }}
spec:
  {{- include "kv.pod" . | nindent 2 }}
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq .Values.zoneSpread "required") }}
      labelSelector:
        matchLabels: {{- toYaml $kv.selector | nindent 10 }}
  affinity:
    {{- if .Values.affinity }}
    {{- toYaml .Values.affinity | nindent 4 }}
    {{- else }}
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{- toYaml $kv.selector | nindent 16 }}
    {{- end }}
  containers:
    - name: kv
      {{- include "kv.container" . | nindent 6 }}
      env:
        - name: POD
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        - name: PEERS
          valueFrom: {configMapKeyRef: {name: {{ printf "%s-members" $kv.name | quote }}, key: peers}}
        {{- if .Values.standbys }}
        - name: KV_STANDBYS
          valueFrom: {configMapKeyRef: {name: {{ printf "%s-members" $kv.name | quote }}, key: standbys}}
        {{- end }}
        - {name: KVCTL_ENDPOINTS, value: {{ quote $socket }}}
        {{- if .Values.auth.enabled }}
        - {name: KV_AUTH_REQUIRED, value: "true"}
        {{- end }}
        {{- if not (and $kv.tls (or .Values.auth.enabled .Values.tls.clientAuth)) }}
        - {name: KV_INSECURE, value: "true"}
        {{- end }}
        {{- if .Values.bitnami.enabled }}
        # Unlike etcd's two states, this one lets a node join and replace itself.
        - {name: KV_CLUSTER_STATE, value: auto}
        {{- end }}
        {{- range .Values.extraEnv }}
        - {{ toJson . }}
        {{- end }}
      {{- if .Values.bitnami.enabled }}
      command: [/bin/kv-server, etcd]
      {{- end }}
      args:
        {{- include (ternary "kv.etcdFlags" "kv.flags" .Values.bitnami.enabled) . | trim | nindent 8 }}
        {{- range .Values.extraArgs }}
        - {{ toJson . }}
        {{- end }}
      ports:
        {{- range list "client" "peer" "metrics" }}
        - {name: {{ . }}, containerPort: {{ get $kv.ports . }}}
        {{- end }}
      startupProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 2
        failureThreshold: 300
      livenessProbe:
        httpGet: {path: /livez, port: metrics}
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        httpGet: {path: /readyz, port: metrics}
        periodSeconds: 3
        timeoutSeconds: 3
      {{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}
      # The Service sends new connections here for a moment after the pod was deleted.
      lifecycle: {preStop: {sleep: {seconds: 3}}}
      {{- end }}
      resources: {{ toJson .Values.resources }}
      volumeMounts:
        - {name: data, mountPath: {{ $kv.volumePath }}}
        {{- if $kv.tlsSecret }}
        - {name: tls, mountPath: /tls, readOnly: true}
        {{- end }}
        {{- range .Values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
    {{- if $hasSetup }}
    # Not a hook: the admin socket needs no password, and a cluster that has lost all its volumes is set up again.
    - name: setup
      {{- include "kv.container" . | nindent 6 }}
      command: [/bin/kvctl, setup, /setup/setup.json, "--serve={{ ternary "[::]" "0.0.0.0" .Values.ipv6 }}:3333"]
      env:
        - {name: KVCTL_ENDPOINTS, value: {{ quote $socket }}}
        {{- if $kv.restore }}
        {{- include "kv.backupEnv" . | trim | nindent 8 }}
        {{- end }}
      readinessProbe:
        tcpSocket: {port: 3333}
        periodSeconds: 2
        timeoutSeconds: 3
      resources: {{ toJson .Values.toolResources }}
      volumeMounts:
        - {name: data, mountPath: {{ $kv.volumePath }}, readOnly: true}
        - {name: setup, mountPath: /setup, readOnly: true}
        {{- if $kv.restore }}
        {{- include "kv.backupMounts" . | nindent 8 }}
        {{- end }}
    {{- end }}
    {{- if .Values.backup.destination }}
    # One pod writes the backup, and the others stand by.
    - name: backup
      {{- include "kv.container" . | nindent 6 }}
      command: [/bin/kvctl, backup, run]
      args:
        - {{ include "kv.literal" .Values.backup.destination }}
        {{- range .Values.backup.encryptTo }}
        - --encrypt-to={{ . }}
        {{- end }}
        {{- if .Values.backup.noEncryption }}
        - --no-encryption
        {{- end }}
        {{- if .Values.restore.replacesOriginal }}
        - --incarnation=restored
        {{- end }}
        # A container that exits makes its pod unready, so a bucket's outage would become the store's.
        - --keep-trying
        {{- range .Values.backup.extraArgs }}
        - {{ toJson . }}
        {{- end }}
      env:
        - {name: KVCTL_ENDPOINTS, value: {{ quote $socket }}}
        {{- include "kv.backupEnv" . | trim | nindent 8 }}
      resources: {{ toJson .Values.toolResources }}
      volumeMounts:
        - {name: data, mountPath: {{ $kv.volumePath }}, readOnly: true}
        {{- include "kv.backupMounts" . | nindent 8 }}
    {{- end }}
  volumes:
    {{- range .Values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
    {{- with $kv.tlsSecret }}
    - name: tls
      # A node warns about a world-readable key.
      secret: {secretName: {{ quote . }}, defaultMode: 0440}
    {{- end }}
    {{- if $hasSetup }}
    - name: setup
      projected:
        defaultMode: 0440
        sources:
          # The second replaces the first for as long as it exists.
          - configMap: {name: {{ printf "%s-setup" $kv.name | quote }}}
          - configMap: {name: {{ include "kv.setupName" . | quote }}, optional: true}
          {{- range $user, $it := $kv.passwords }}
          - secret: {name: {{ quote $it.secret }}, items: [{key: {{ quote $it.key }}, path: {{ print "passwords/" $user | quote }}}]}
          {{- end }}
          {{- with .Values.restore.identitySecret }}
          - secret: {name: {{ quote . }}, optional: true, items: [{key: identity, path: identity}]}
          {{- end }}
    {{- end }}
    {{- if or .Values.backup.destination $kv.restore }}
    - {name: tmp, emptyDir: {}}
    {{- with .Values.backup.existingSecret }}
    - name: backup
      secret: {secretName: {{ quote . }}, optional: true, items: [{key: ca.pem, path: ca.pem}]}
    {{- end }}
    {{- with .Values.backup.existingClaim }}
    - name: backups
      persistentVolumeClaim: {claimName: {{ quote . }}}
    {{- end }}
    {{- end }}
{{- end }}
