# See docs/operate/helm.md in the source distribution.

# The number of nodes: 1, or 3 to 9. An odd number makes the best use of them.
replicaCount: 3
# The pods among them that join without a vote, such as [kv-3, kv-4, kv-5]. See docs/operate/sites.md.
standbys: []

image:
  # Prefixed with global.imageRegistry, unless it names a registry.
  repository: kv-server
  # The chart's own version by default.
  tag: ""
  # Takes the place of the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Objects are named RELEASE-NAME, or RELEASE if that contains NAME. NAME is `kv`, or `etcd` with bitnami.enabled.
nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
# Listens on IPv6 as well, which a cluster needs if its pods have IPv6 addresses first. This has not been run under a kubelet.
ipv6: false

tls:
  # On by default, except with bitnami.enabled. It cannot be changed later. Without it, only the NetworkPolicy guards the peer port.
  enabled: null
  # A Secret with tls.crt, tls.key and ca.crt. Without it or an issuer, the chart generates a certificate for ten years.
  existingSecret: ""
  certManager:
    # The issuer of a Certificate, such as {name: internal-ca, kind: ClusterIssuer}. It must provide ca.crt.
    issuerRef: {}
  # Further DNS names and IP addresses for a generated certificate, or one from cert-manager.
  extraHosts: []
  # Clients need a certificate from the same CA, and its common name is their user.
  clientAuth: false

auth:
  # Without it or tls.clientAuth, every pod that can reach the Service has full access.
  enabled: true
  # A Secret with the password of root. Without it, the chart generates one.
  existingSecret: ""
  # Its key: `password` by default, or `etcd-root-password` with bitnami.enabled.
  existingSecretKey: ""
  # Key prefixes, and permissions for the whole cluster. The roles root, operator, reader, backup and metrics are built in.
  #   shop: {read: [shop/, shared/], write: [shop/], operate: false, admin: false}
  roles: {}
  # A user's password is generated into the Secret FULLNAME-user-NAME, unless it has `existingSecret` or `password: false`.
  #   shop: {roles: [shop]}
  #   audit: {roles: [reader], existingSecret: audit, existingSecretKey: password}
  users: {}

persistence:
  size: 10Gi
  # The cluster's default if empty.
  storageClass: ""

resources:
  requests: {cpu: 250m, memory: 1Gi}
  limits: {memory: 1Gi}
# For the containers that run kvctl.
toolResources:
  requests: {cpu: 50m, memory: 64Mi}
  limits: {memory: 512Mi}

# The node's settings: flags of `kv-server run`, or of etcd with bitnami.enabled, and variables.
extraArgs: []
extraEnv: []
# Volumes for the node's container, such as a Secret with a key for JWTs.
extraVolumes: []
extraVolumeMounts: []

# Restarts the pods although that costs the quorum. It applies only to the Helm revision with this number, which the refusal names.
forceRollout: 0

backup:
  # s3://BUCKET/PREFIX, or a directory below /backups. There is no backup if it is empty.
  destination: ""
  # Public keys of age. A new backup in a bucket needs one, or noEncryption.
  encryptTo: []
  noEncryption: false
  # Further options of `kvctl backup run`, such as --retain=30d.
  extraArgs: []
  # The remaining values also apply to a restore.
  # A Secret with any of AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL and AWS_ALLOW_HTTP. For https://,
  # it also needs the CAs to trust in ca.pem.
  existingSecret: ""
  # A claim with ReadWriteMany, which is mounted at /backups.
  existingClaim: ""
  extraEnv: []

restore:
  # The backup that a new cluster starts from.
  from: ""
  # A revision, or a time such as "2026-12-26T09:10:30Z". The latest state by default.
  to: ""
  # With `to`, also brings back the users, passwords and permissions that were withdrawn later.
  earlierUsers: false
  # A Secret with the secret key of age under `identity`. It can be deleted after the restore.
  identitySecret: ""
  # This cluster takes the place of the one that was backed up, and continues its backup. Never set it for a copy.
  replacesOriginal: false

service:
  type: ClusterIP
  annotations: {}

networkPolicy:
  # Only the nodes can reach the peer port.
  enabled: true
  # The sources that can reach the client port and the metrics, as in a NetworkPolicy's `from`. All if empty.
  clients: []
  monitoring: []

metrics:
  # Serve /metrics without a login. podMonitor implies it.
  open: false
  # Objects for the Prometheus operator.
  podMonitor: false
  rules: false
  # A ConfigMap with the label grafana_dashboard, for Grafana's sidecar.
  dashboard: false
  # Labels for these three objects.
  labels: {}

# `required` keeps a pod pending rather than put it into a zone that has more than another. It needs zone labels.
zoneSpread: preferred
# Replaces the preference for different machines.
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
podLabels: {}
podAnnotations: {}
# For the pod of the Job that scales down, which by default opts out of service meshes.
jobAnnotations: {}
# Replaces the default user and group, 65532, or 1001 with bitnami.enabled. runAsNonRoot and seccompProfile stay, unless you set them.
podSecurityContext: {}

# See docs/etcd/bitnami.md.
bitnami:
  # Run as etcd, with the names, ports and volumes of Bitnami's chart.
  enabled: false
  # Use TLS between the nodes. tls.enabled then concerns only the clients.
  peerTLS: false
  # Convert the volumes back for etcd, instead of running the nodes.
  migrateBack: false
