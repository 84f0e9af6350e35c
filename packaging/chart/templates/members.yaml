{{- $kv := include "kv.facts" . | fromYaml }}
{{- $peers := list }}
{{- range $kv.pods }}
{{- $peers = append $peers (printf "%s=%s://%s.%s:%s" . $kv.peerScheme . $kv.domain $kv.ports.peer) }}
{{- end -}}
# Pods read this when they start. It is not in their template, so scaling restarts none of them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ printf "%s-members" $kv.name | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "kv.labels" . | nindent 4 }}
data:
  names: {{ join "," $kv.pods | quote }}
  peers: {{ join "," $peers | quote }}
  standbys: {{ join "," .Values.standbys | quote }}
