{{/* What follows from the values. Templates begin with `$kv := include "kv.facts" . | fromYaml`. */}}
{{- define "kv.facts" -}}
{{- $bitnami := .Values.bitnami.enabled }}
{{- $app := .Values.nameOverride | default (ternary "etcd" "kv" $bitnami) }}
{{- $name := .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-%s" .Release.Name $app) (contains $app .Release.Name)) }}
{{- $headless := printf "%s-%s" $name (ternary "headless" "nodes" $bitnami) }}
{{- $tls := ternary .Values.tls.enabled (not $bitnami) (kindIs "bool" .Values.tls.enabled) }}
{{- $peerTLS := ternary .Values.bitnami.peerTLS $tls $bitnami }}
name: {{ quote $name }}
headless: {{ quote $headless }}
{{- /* The members are registered under this domain, so each layout keeps its own form. */}}
domain: {{ printf "%s.%s.svc%s" $headless .Release.Namespace (ternary (printf ".%s" .Values.clusterDomain) "" $bitnami) | quote }}
{{- /* A pod that is copied to another namespace must not claim the address and the token of its original. */}}
podDomain: {{ printf "%s.$(NAMESPACE).svc%s" $headless (ternary (printf ".%s" .Values.clusterDomain) "" $bitnami) | quote }}
pods:
  {{- range until (int .Values.replicaCount) }}
  - {{ printf "%s-%d" $name . | quote }}
  {{- end }}
{{- /* A selector cannot be changed, so it has no version. */}}
selector:
  app.kubernetes.io/name: {{ quote $app }}
  app.kubernetes.io/instance: {{ quote .Release.Name }}
  {{- if $bitnami }}
  app.kubernetes.io/component: etcd
  {{- end }}
toolSelector:
  app.kubernetes.io/name: {{ printf "%s-tool" $app | quote }}
  app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- with .Values.image }}
{{- $registry := dig "imageRegistry" "" ($.Values.global | default dict) }}
{{- $hasRegistry := regexMatch "^(localhost|[^/]*[.:][^/]*)/" .repository }}
{{- $repository := ternary .repository (print $registry "/" .repository) (or $hasRegistry (empty $registry)) }}
image: {{ printf "%s%s" $repository (ternary (printf ":%s" (.tag | default $.Chart.AppVersion)) (printf "@%s" .digest) (empty .digest)) | quote }}
{{- end }}
{{- if $bitnami }}
ports: {client: "2379", peer: "2380", metrics: "2381"}
volumePath: /bitnami/etcd
dataDir: /bitnami/etcd/data
{{- else }}
ports: {client: "3331", peer: "4331", metrics: "3332"}
volumePath: /data
dataDir: /data
{{- end }}
tls: {{ $tls }}
peerTLS: {{ $peerTLS }}
clientScheme: {{ ternary "https" "http" $tls }}
peerScheme: {{ ternary "https" "http" $peerTLS }}
{{- if not (or $tls $peerTLS) }}
tlsSecret: ""
{{- else if .Values.tls.existingSecret }}
tlsSecret: {{ quote .Values.tls.existingSecret }}
{{- else if .Values.tls.certManager.issuerRef }}
tlsSecret: {{ printf "%s-certificate" $name | quote }}
{{- else }}
tlsSecret: {{ printf "%s-tls" $name | quote }}
generatesTLS: true
{{- end }}
hosts:
  {{- $service := printf "%s.%s" $name .Release.Namespace }}
  {{- $nodes := printf "%s.%s.svc" $headless .Release.Namespace }}
  {{- range list (print $service ".svc") $nodes (print "*." $nodes) }}
  - {{ quote . }}
  - {{ printf "%s.%s" . $.Values.clusterDomain | quote }}
  {{- end }}
  {{- $ips := list }}
  {{- range concat (list $name $service "localhost") .Values.tls.extraHosts }}
  {{- if regexMatch "^[0-9.]+$|:" . }}
  {{- $ips = append $ips . }}
  {{- else }}
  - {{ quote . }}
  {{- end }}
  {{- end }}
ips: {{ toJson $ips }}
passwords:
  {{- if .Values.auth.enabled }}
  root:
    secret: {{ .Values.auth.existingSecret | default (ternary $name (print $name "-root") $bitnami) | quote }}
    key: {{ .Values.auth.existingSecretKey | default (ternary "etcd-root-password" "password" $bitnami) | quote }}
    isGenerated: {{ empty .Values.auth.existingSecret }}
  {{- range $user, $it := omit .Values.auth.users "root" "anonymous" }}
  {{- if dig "password" true $it }}
  {{ quote $user }}:
    secret: {{ $it.existingSecret | default (printf "%s-user-%s" $name $user) | quote }}
    key: {{ $it.existingSecretKey | default "password" | quote }}
    isGenerated: {{ empty $it.existingSecret }}
  {{- end }}
  {{- end }}
  {{- end }}
{{- with .Values.restore }}
{{- if .from }}
restore:
  from: {{ quote .from }}
  {{- if .to }}
  to: {{ ternary .to (int64 .to) (kindIs "string" .to) | quote }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The facts that `kv.checkChanges` compares with those of the running StatefulSet. */}}
{{- define "kv.record" -}}
{{- $kv := include "kv.facts" . | fromYaml }}
{{- $more := dict "auth" .Values.auth.enabled "persistence" .Values.persistence }}
{{- merge (pick $kv "domain" "selector" "tls" "peerTLS" "tlsSecret" "restore") $more | toJson }}
{{- end }}

{{- define "kv.labels" -}}
{{ (include "kv.facts" . | fromYaml).selector | toYaml }}
app.kubernetes.io/managed-by: {{ quote .Release.Service }}
app.kubernetes.io/version: {{ quote .Chart.AppVersion }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | quote }}
{{- end }}
