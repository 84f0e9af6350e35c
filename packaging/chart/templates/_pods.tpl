{{/* The parts that several pods or containers share. */}}

{{- define "kv.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  {{- if .Values.podSecurityContext }}
  {{- $context := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
  {{- range $field, $value := .Values.podSecurityContext }}
  {{- $_ := set $context $field $value }}
  {{- end }}
  {{- toYaml $context | nindent 2 }}
  {{- else }}
  {{- $id := ternary 1001 65532 .Values.bitnami.enabled }}
  runAsNonRoot: true
  runAsUser: {{ $id }}
  runAsGroup: {{ $id }}
  fsGroup: {{ $id }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
  {{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field := list "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "kv.container" -}}
image: {{ (include "kv.facts" . | fromYaml).image | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* Quotes an argument, in which the kubelet would otherwise expand $(NAME). */}}
{{- define "kv.literal" -}}
{{ replace "$" "$$" . | toJson }}
{{- end }}

{{/* The variables of a container that reads or writes the backup. */}}
{{- define "kv.backupEnv" -}}
{{- with .Values.backup.existingSecret }}
- {name: SSL_CERT_FILE, value: /backup/ca.pem}
{{- /* Not envFrom: a bundle of CAs is too large for a variable. */}}
{{- $keys := list "AWS_REGION" "AWS_ENDPOINT_URL" "AWS_ALLOW_HTTP" "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
{{- range $.Values.backup.extraEnv }}
{{- $keys = without $keys .name }}
{{- end }}
{{- range $key := $keys }}
- name: {{ $key }}
  valueFrom: {secretKeyRef: {name: {{ quote $.Values.backup.existingSecret }}, key: {{ $key }}, optional: true}}
{{- end }}
{{- end }}
{{- range .Values.backup.extraEnv }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{- define "kv.backupMounts" -}}
- {name: tmp, mountPath: /tmp}
{{- if .Values.backup.existingSecret }}
- {name: backup, mountPath: /backup, readOnly: true}
{{- end }}
{{- if .Values.backup.existingClaim }}
- {name: backups, mountPath: /backups}
{{- end }}
{{- end }}

{{/* The variables with which kvctl logs in as root from another pod. It needs `kv.clientVolume` at /client. */}}
{{- define "kv.clientEnv" -}}
{{- $kv := include "kv.facts" . | fromYaml }}
{{- if $kv.tls }}
- {name: KVCTL_TLS_CA, value: /client/ca.crt}
{{- else }}
- {name: KVCTL_ALLOW_PLAINTEXT_SECRETS, value: "true"}
{{- end }}
{{- if .Values.tls.clientAuth }}
- {name: KVCTL_TLS_CERT, value: /client/tls.crt}
- {name: KVCTL_TLS_KEY, value: /client/tls.key}
{{- end }}
{{- if .Values.auth.enabled }}
- {name: KVCTL_USER, value: root}
- {name: KVCTL_PASSWORD_FILE, value: /client/password}
{{- end }}
{{- end }}

{{/* The Secrets are optional because a hook may run before they exist, and then needs none. */}}
{{- define "kv.clientVolume" -}}
{{- $kv := include "kv.facts" . | fromYaml -}}
- name: client
  projected:
    defaultMode: 0440
    sources:
      {{- if $kv.tls }}
      - secret:
          name: {{ quote $kv.tlsSecret }}
          optional: true
          items:
            {{- range ternary (list "ca.crt" "tls.crt" "tls.key") (list "ca.crt") .Values.tls.clientAuth }}
            - {key: {{ . }}, path: {{ . }}}
            {{- end }}
      {{- end }}
      {{- with dig "root" nil ($kv.passwords | default dict) }}
      - secret: {name: {{ quote .secret }}, optional: true, items: [{key: {{ quote .key }}, path: password}]}
      {{- end }}
{{- end }}

{{/* The file for `kvctl setup`. */}}
{{- define "kv.setup" -}}
{{- $kv := include "kv.facts" . | fromYaml }}
{{- $setup := dict }}
{{- if .Values.auth.enabled }}
{{- $users := dict }}
{{- range $user, $it := merge (dict "root" (dict "roles" (list "root"))) .Values.auth.users }}
{{- $_ := set $users $user (dict "roles" ($it.roles | default list)) }}
{{- if hasKey $kv.passwords $user }}
{{- $_ := set (get $users $user) "password_file" (print "/setup/passwords/" $user) }}
{{- end }}
{{- end }}
{{- $setup = dict "roles" .Values.auth.roles "users" $users }}
{{- end }}
{{- with $kv.restore }}
{{- $_ := set $setup "restore" . }}
{{- if $.Values.restore.earlierUsers }}
{{- $_ := set . "earlier_users" true }}
{{- end }}
{{- if $.Values.restore.identitySecret }}
{{- $_ := set . "identity_file" "/setup/identity" }}
{{- end }}
{{- end }}
{{- toJson $setup }}
{{- end }}

{{/* The name of the ConfigMap with that file. It changes with the users, and with the Secrets of their passwords. */}}
{{- define "kv.setupName" -}}
{{- $kv := include "kv.facts" . | fromYaml }}
{{- printf "%s-setup-%s" $kv.name (print (include "kv.setup" .) (toJson $kv.passwords) | sha256sum | trunc 10) }}
{{- end }}
