{{- $kv := include "kv.facts" . | fromYaml }}
{{- $members := printf "%s-members" $kv.name }}
{{- $from := list "$(MEMBERS)" }}
{{- /* Pods that `kubectl scale` has added are not in the ConfigMap. */}}
{{- $listed := include "kv.live" (list . "v1" "ConfigMap" $members) | fromJson | dig "data" "names" "" | splitList "," }}
{{- range include "kv.live" (list . "apps/v1" "StatefulSet" $kv.name) | fromJson | dig "spec" "replicas" 0 | int | until }}
{{- if ge . (len $listed) }}
{{- $from = append $from (printf "%s-%d" $kv.name .) }}
{{- end }}
{{- end }}
{{- $endpoints := list }}
{{- range $kv.pods }}
{{- $endpoints = append $endpoints (printf "%s.%s:%s" . $kv.domain $kv.ports.client) }}
{{- end -}}
# The default of MEMBERS below, for a hook that runs before the release has any objects, as in Argo CD's first sync.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ printf "%s-shrink" $kv.name | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "kv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  MEMBERS: ""
---
# Removes members before their pods are deleted. A rollback runs the hook of the revision that it returns to, so every revision has one,
# and reads the current members from the ConfigMap. Unless there are fewer afterwards, it succeeds even if the cluster is down.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ printf "%s-shrink" $kv.name | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "kv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # A pod that starts after Helm has given up would remove members whose pods stay.
  activeDeadlineSeconds: 240
  template:
    metadata:
      labels: {{- merge (dict) $kv.toolSelector .Values.podLabels | toYaml | nindent 8 }}
      # A sidecar would keep the Job from finishing.
      annotations: {{ merge (dict) .Values.jobAnnotations (dict "sidecar.istio.io/inject" "false" "linkerd.io/inject" "disabled") | toJson }}
    spec:
      {{- include "kv.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: shrink
          {{- include "kv.container" . | nindent 10 }}
          command: [/bin/kvctl, members, shrink]
          args:
            - --from={{ join "," $from }}
            - --to={{ join "," $kv.pods }}
            - --endpoints={{ join "," $endpoints }}
            - --timeout=45s
          envFrom: [{configMapRef: {name: {{ printf "%s-shrink" $kv.name | quote }}}}]
          env:
            - name: MEMBERS
              valueFrom: {configMapKeyRef: {name: {{ quote $members }}, key: names, optional: true}}
            {{- include "kv.clientEnv" . | trim | nindent 12 }}
          resources: {{ toJson .Values.toolResources }}
          volumeMounts: [{name: client, mountPath: /client, readOnly: true}]
      volumes:
        {{- include "kv.clientVolume" . | nindent 8 }}
