{{- /*
Only the pods of the current revision may apply users, or one that restarts during a rollout would undo the change. So each version of
the file has a ConfigMap of its own, which Helm deletes when it is superseded. An old pod then finds the empty file, and changes nothing.
*/}}
{{- $kv := include "kv.facts" . | fromYaml }}
{{- if or .Values.auth.enabled $kv.restore }}
{{- range $name, $file := dict (print $kv.name "-setup") "{}" (include "kv.setupName" .) (include "kv.setup" .) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ quote $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "kv.labels" $ | nindent 4 }}
data:
  setup.json: {{ quote $file }}
{{- end }}
{{- end }}
