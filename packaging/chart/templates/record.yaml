{{- $kv := include "kv.facts" . | fromYaml -}}
# Outlives the release, like the volumes that it describes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ printf "%s-record" $kv.name | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "kv.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  peerScheme: {{ $kv.peerScheme }}
