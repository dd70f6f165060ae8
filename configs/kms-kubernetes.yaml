# Three key servers for application secrets in one Kubernetes cluster (docs/secrets/README.md). The cluster's administrators
# can read every secret, so independent operators should each run one pod in their own cluster.
#
#   1. Build and push the image (see Dockerfile), replace `image: cmkms` with its digest, and run:
#      kubectl apply -f kms-kubernetes.yaml
#   2. A pod has nowhere to keep a recovery key, so generate one for the whole service with a local cmkms, and move
#      ./recovery.key offline. Collect its public half and the entries that the pods have logged in kms.toml:
#      (set -eo pipefail -o noclobber
#      cmkms shares recovery-key --out recovery.key | grep -o 'recovery = ".*"' >kms.toml
#      for n in 1 2 3; do kubectl -n kms logs kms-server-$n -c entry | grep -v '^#'; done >>kms.toml)
#   3. Install the file. The pods then start and generate the master key. Never restore their volumes from a backup.
#      kubectl -n kms create configmap kms-server --from-file=kms.toml
#   4. Once they are ready, list each application's developer under [developers] in kms.toml, and replace the ConfigMap.
#      The developers can publish (docs/secrets/DEVELOPERS.md) when the servers have reloaded it, within a minute or two.
#      kubectl -n kms create configmap kms-server --from-file=kms.toml --dry-run=client -o yaml | kubectl replace -f -
#   5. To upgrade the image, run `kubectl apply` again, then restart the pods one at a time:
#      (set -eo pipefail
#      for n in 1 2 3; do
#          kubectl -n kms exec kms-server-$n -- cmkms kms-server wait --timeout 300
#          KUBERC=off kubectl -n kms delete pod kms-server-$n
#      done)
apiVersion: v1
kind: Namespace
metadata:
  name: kms
  labels: {pod-security.kubernetes.io/enforce: restricted}
---
apiVersion: v1
kind: Service
metadata: {name: kms-server, namespace: kms, labels: {app.kubernetes.io/name: kms-server}}
spec:
  clusterIP: None
  # The servers must be able to find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: kms-server}
  ports:
    - {name: http, port: 8000}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: kms-server, namespace: kms}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app.kubernetes.io/name: kms-server}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: kms-server, namespace: kms, labels: {app.kubernetes.io/name: kms-server}}
spec:
  serviceName: kms-server
  replicas: 3
  # Pod ordinals are the key servers' numbers, which start at 1. This requires Kubernetes 1.28.
  ordinals: {start: 1}
  podManagementPolicy: Parallel
  # Do not restart pods automatically, because RollingUpdate would take down a second server while one is already down.
  updateStrategy: {type: OnDelete}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector: {matchLabels: {app.kubernetes.io/name: kms-server}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kms-server}
      annotations: {backup.velero.io/backup-volumes-excludes: home}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app.kubernetes.io/name: kms-server}}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: entry
          image: cmkms
          args: [kms-server, entry, --url, "http://$(POD).kms-server.kms:8000"]
          env: &env
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: KMS_NODE_ID, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
            - {name: KMS_HOME, value: /volume/home}
            - {name: KMS_CONFIG, value: /etc/kms-server/kms.toml}
          securityContext: &locked
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: &mounts
            - {name: home, mountPath: /volume}
            - {name: config, mountPath: /etc/kms-server, readOnly: true}
      containers:
        - name: kms-server
          image: cmkms
          args: [kms-server]
          env: *env
          securityContext: *locked
          volumeMounts: *mounts
          ports:
            - {name: http, containerPort: 8000}
          livenessProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 10, timeoutSeconds: 5}
          readinessProbe: {httpGet: {path: /readyz, port: http}, periodSeconds: 5, timeoutSeconds: 5}
          resources:
            requests: {cpu: 250m, memory: 128Mi}
            limits: {memory: 512Mi}
      volumes:
        # The ConfigMap does not exist at first. Until it does, the server logs what it needs and is restarted.
        - {name: config, configMap: {name: kms-server, optional: true}}
  volumeClaimTemplates:
    - metadata:
        name: home
        labels: {velero.io/exclude-from-backup: "true"}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
