{{- $kv := include "kv.facts" . | fromYaml }}
{{- if $kv.generatesTLS }}
{{- $old := include "kv.live" (list . "v1" "Secret" $kv.tlsSecret) | fromJson }}
{{- $hosts := join "," (concat $kv.hosts $kv.ips) }}
{{- $signed := dig "metadata" "annotations" "kv-server/hosts" $hosts $old }}
{{- range concat $kv.hosts $kv.ips }}
{{- if not (has . (splitList "," $signed)) }}
{{- fail (printf "the generated certificate is not valid for %s, and its CA's key was not kept: see \"Change the CA\" in docs/operate/helm.md" .) }}
{{- end }}
{{- end -}}
# Immutable, so that a rendering without a cluster, which generates another CA, cannot replace it.
apiVersion: v1
kind: Secret
metadata:
  name: {{ quote $kv.tlsSecret }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "kv.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    kv-server/hosts: {{ quote $signed }}
type: kubernetes.io/tls
immutable: true
data:
  {{- if $old }}
  {{- toYaml $old.data | nindent 2 }}
  {{- else }}
  {{- $ca := genCA (printf "%s CA" $kv.name) 3650 }}
  {{- $node := genSignedCert $kv.headless (prepend $kv.ips "127.0.0.1") $kv.hosts 3650 $ca }}
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $node.Cert }}
  tls.key: {{ b64enc $node.Key }}
  {{- end }}
{{- else if .Values.tls.certManager.issuerRef -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ quote $kv.name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "kv.labels" . | nindent 4 }}
spec:
  secretName: {{ quote $kv.tlsSecret }}
  issuerRef: {{ toJson .Values.tls.certManager.issuerRef }}
  commonName: {{ quote $kv.headless }}
  dnsNames: {{- toYaml $kv.hosts | nindent 4 }}
  {{- with $kv.ips }}
  ipAddresses: {{ toJson . }}
  {{- end }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
{{- end }}
