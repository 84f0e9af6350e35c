# Three or more nodes with mutual TLS and a backup, in any namespace. It needs the Secrets kv-tls and kv-backup; see docs/operate/helm.md.
# tests/chart checks it against the Helm chart.

# Gives each pod a stable DNS name, which must resolve before the pod is ready: readiness needs a quorum.
apiVersion: v1
kind: Service
metadata:
  name: kv-nodes
  labels: {app.kubernetes.io/name: kv}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: kv}
  ports:
    - {name: client, port: 3331, targetPort: client}
    - {name: peer, port: 4331, targetPort: peer}
    - {name: metrics, port: 3332, targetPort: metrics}
---
# Sends clients to the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: kv
  labels: {app.kubernetes.io/name: kv}
spec:
  selector: {app.kubernetes.io/name: kv}
  ports:
    - {name: client, port: 3331, targetPort: client}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kv
  labels: {app.kubernetes.io/name: kv}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: kv}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
  labels: {app.kubernetes.io/name: kv}
spec:
  serviceName: kv-nodes
  replicas: 3
  # No pod becomes ready alone, so starting them in order would never finish.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: kv}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kv}
      annotations: {kubectl.kubernetes.io/default-container: kv}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: kv}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: kv}
      containers:
        - name: kv
          image: kv-server:0.8.0
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: DOMAIN, value: "kv-nodes.$(NAMESPACE).svc"}
            - {name: KVCTL_ENDPOINTS, value: "unix:/data/admin.sock"}
          args:
            # The first three pods bootstrap the cluster. Further pods join through them.
            - --peers=kv-0=https://kv-0.$(DOMAIN):4331,kv-1=https://kv-1.$(DOMAIN):4331,kv-2=https://kv-2.$(DOMAIN):4331
            - --cluster-token=$(DOMAIN)
            - --advertise-peer=https://$(POD).$(DOMAIN):4331
            - --advertise-client=https://$(POD).$(DOMAIN):3331
            - --http-listen=0.0.0.0:3332
            - --tls-cert=/tls/tls.crt
            - --tls-key=/tls/tls.key
            - --tls-ca=/tls/ca.crt
            - --tls-required
            - --tls-client-cert
            - --log-format=json
          ports:
            - {name: client, containerPort: 3331}
            - {name: peer, containerPort: 4331}
            - {name: metrics, containerPort: 3332}
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            requests: {cpu: 250m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tls, mountPath: /tls, readOnly: true}
        # One pod writes the backup, and the others stand by.
        - name: backup
          image: kv-server:0.8.0
          terminationMessagePolicy: FallbackToLogsOnError
          command: [/bin/kvctl, backup, run]
          args:
            - $(DESTINATION)
            - --encrypt-to=$(RECIPIENT)
            - --incarnation=$(INCARNATION)
            # A container that exits makes its pod unready, so a bucket's outage would become the store's.
            - --keep-trying
          env:
            - {name: KVCTL_ENDPOINTS, value: "unix:/data/admin.sock"}
            - {name: SSL_CERT_FILE, value: /backup/ca.pem}
            # After a restore, set the id that `kvctl backup list` shows.
            - {name: INCARNATION, value: "0000000000000000"}
            - name: DESTINATION
              valueFrom: {secretKeyRef: {name: kv-backup, key: DESTINATION}}
            - name: RECIPIENT
              valueFrom: {secretKeyRef: {name: kv-backup, key: RECIPIENT}}
            - name: AWS_REGION
              valueFrom: {secretKeyRef: {name: kv-backup, key: AWS_REGION, optional: true}}
            - name: AWS_ENDPOINT_URL
              valueFrom: {secretKeyRef: {name: kv-backup, key: AWS_ENDPOINT_URL, optional: true}}
            - name: AWS_ALLOW_HTTP
              valueFrom: {secretKeyRef: {name: kv-backup, key: AWS_ALLOW_HTTP, optional: true}}
            - name: AWS_ACCESS_KEY_ID
              valueFrom: {secretKeyRef: {name: kv-backup, key: AWS_ACCESS_KEY_ID, optional: true}}
            - name: AWS_SECRET_ACCESS_KEY
              valueFrom: {secretKeyRef: {name: kv-backup, key: AWS_SECRET_ACCESS_KEY, optional: true}}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data, readOnly: true}
            - {name: backup, mountPath: /backup, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: backup
          secret: {secretName: kv-backup, optional: true, items: [{key: ca.pem, path: ca.pem}]}
        - {name: tmp, emptyDir: {}}
        - name: tls
          # A node warns about a world-readable key.
          secret: {secretName: kv-tls, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
