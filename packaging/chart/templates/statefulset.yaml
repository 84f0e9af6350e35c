{{- if not .Values.bitnami.migrateBack }}
{{- $kv := include "kv.facts" . | fromYaml -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $kv.name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "kv.labels" . | nindent 4 }}
  annotations:
    kv-server/record: {{ include "kv.record" . | quote }}
    kv-server/pods: {{ include "kv.node" . | sha256sum | quote }}
spec:
  serviceName: {{ quote $kv.headless }}
  replicas: {{ .Values.replicaCount }}
  # No pod becomes ready alone, so starting them in order would never finish.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- toYaml $kv.selector | nindent 6 }}
  template: {{- include "kv.node" . | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.persistence.size }}}
{{- end }}
