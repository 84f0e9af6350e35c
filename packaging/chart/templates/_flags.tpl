{{/* The node's flags, for `kv-server run` and for `kv-server etcd`. */}}

{{- define "kv.flags" -}}
{{- $kv := include "kv.facts" . | fromYaml }}
- --peers=$(PEERS)
- --cluster-token={{ $kv.podDomain }}
- --advertise-peer={{ $kv.peerScheme }}://$(POD).{{ $kv.podDomain }}:{{ $kv.ports.peer }}
- --advertise-client={{ $kv.clientScheme }}://$(POD).{{ $kv.podDomain }}:{{ $kv.ports.client }}
{{- if .Values.ipv6 }}
- --listen-client=[::]:{{ $kv.ports.client }}
- --listen-peer=[::]:{{ $kv.ports.peer }}
{{- end }}
- --http-listen={{ ternary "[::]" "0.0.0.0" .Values.ipv6 }}:{{ $kv.ports.metrics }}
{{- if or .Values.metrics.open .Values.metrics.podMonitor }}
- --http-open-metrics
{{- end }}
{{- if $kv.tls }}
- --tls-cert=/tls/tls.crt
- --tls-key=/tls/tls.key
- --tls-ca=/tls/ca.crt
- --tls-required
{{- else if .Values.auth.enabled }}
- --auth-allow-plaintext
{{- end }}
{{- if .Values.tls.clientAuth }}
- --tls-client-cert
{{- end }}
- --log-format=json
{{- end }}

{{- define "kv.etcdFlags" -}}
{{- $kv := include "kv.facts" . | fromYaml }}
- --name=$(POD)
- --data-dir={{ $kv.dataDir }}
- --initial-cluster=$(PEERS)
- --initial-cluster-token={{ $kv.podDomain }}
- --listen-peer-urls={{ $kv.peerScheme }}://0.0.0.0:{{ $kv.ports.peer }}
- --listen-client-urls={{ $kv.clientScheme }}://0.0.0.0:{{ $kv.ports.client }}
- --listen-metrics-urls=http://0.0.0.0:{{ $kv.ports.metrics }}
- --initial-advertise-peer-urls={{ $kv.peerScheme }}://$(POD).{{ $kv.podDomain }}:{{ $kv.ports.peer }}
- --advertise-client-urls={{ $kv.clientScheme }}://$(POD).{{ $kv.podDomain }}:{{ $kv.ports.client }}
{{- if $kv.tls }}
- --cert-file=/tls/tls.crt
- --key-file=/tls/tls.key
{{- end }}
{{- if .Values.tls.clientAuth }}
- --trusted-ca-file=/tls/ca.crt
- --client-cert-auth
{{- end }}
{{- if $kv.peerTLS }}
- --peer-cert-file=/tls/tls.crt
- --peer-key-file=/tls/tls.key
- --peer-trusted-ca-file=/tls/ca.crt
- --peer-client-cert-auth
{{- end }}
{{- end }}
