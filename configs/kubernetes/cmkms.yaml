# The replicas. They meet the restricted Pod Security Standard, but the namespace is the nodes', so its rules are not set here.
apiVersion: v1
kind: Service
metadata: {name: cmkms, labels: {app.kubernetes.io/name: cmkms}}
spec:
  clusterIP: None
  # The replicas must be able to find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: cmkms}
  ports:
    - {name: peers, port: 9430}
    - {name: http, port: 8080}
---
# Each replica has a cluster IP for its peers to dial. The names under the headless Service above resolve to the pods' own
# addresses, which DNS caches commonly serve for 30 s after a pod has been replaced.
apiVersion: v1
kind: Service
metadata: {name: cmkms-0}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: cmkms-0}
  ports:
    - {name: peers, port: 9430}
---
apiVersion: v1
kind: Service
metadata: {name: cmkms-1}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: cmkms-1}
  ports:
    - {name: peers, port: 9430}
---
apiVersion: v1
kind: Service
metadata: {name: cmkms-2}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: cmkms-2}
  ports:
    - {name: peers, port: 9430}
---
# Draining a Kubernetes node waits until the other replicas are healthy.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: cmkms}
spec:
  # Never set `unhealthyPodEvictionPolicy: AlwaysAllow`. While one replica is down, the two that sign are unready too, and a
  # drain would evict them.
  maxUnavailable: 1
  selector: {matchLabels: {app.kubernetes.io/name: cmkms}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: cmkms}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: cmkms}}
  policyTypes: [Ingress]
  ingress:
    - from: [{podSelector: {matchLabels: {app.kubernetes.io/name: cmkms}}}]
      ports: [{port: 9430}]
    - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
      ports: [{port: 8080}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: cmkms, labels: {app.kubernetes.io/name: cmkms}}
spec:
  serviceName: cmkms
  # Do not scale this, because a different number of replicas is a different cluster (see README.md).
  replicas: 3
  # No pod is ready until all are running, so with OrderedReady the second pod would wait forever for the first.
  podManagementPolicy: Parallel
  # Do not restart pods automatically; restart.sh does it safely. RollingUpdate would delete an outdated pod even
  # while another is down (updateStatefulSet in Kubernetes' pkg/controller/statefulset/stateful_set_control.go).
  updateStrategy: {type: OnDelete}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector: {matchLabels: {app.kubernetes.io/name: cmkms}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: cmkms}
      annotations:
        # Keep Velero from backing up the volume's files, because an old guard does not know what has been signed since.
        backup.velero.io/backup-volumes-excludes: home
        kubectl.kubernetes.io/default-container: cmkms
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 10
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app.kubernetes.io/name: cmkms}}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app.kubernetes.io/name: cmkms}}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        # Create the home if it does not exist. It is a subdirectory because the volume itself may be world-writable: the
        # local-path provisioner in k3s and kind creates it with mode 0777.
        - name: init
          image: cmkms
          args: [init, --home, /volume/home]
          env: &env
            - {name: CMKMS_ID, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: STOPPED_REPLICA, valueFrom: {configMapKeyRef: {name: cmkms-stopped, key: replica, optional: true}}}
          securityContext: &locked
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: home, mountPath: /volume}
        # A StatefulSet cannot stop just one pod. Instead, offline.sh and readmit.sh name a replica in the ConfigMap cmkms-stopped,
        # and its next pod waits here while they run commands in its home.
        - name: stopped
          image: cmkms
          command:
            - sh
            - -c
            - |
              [ "$STOPPED_REPLICA" = "$CMKMS_ID" ] || exit 0
              echo "$CMKMS_ID is stopped. To start it, delete the ConfigMap cmkms-stopped, and then this pod."
              trap 'exit 1' TERM
              sleep infinity & wait
          env: *env
          securityContext: *locked
          volumeMounts: &mounts
            - {name: home, mountPath: /var/lib/cmkms, subPath: home}
            - {name: config, mountPath: /var/lib/cmkms/config.toml, subPath: config.toml, readOnly: true}
            - {name: key, mountPath: /run/secrets/cmkms, readOnly: true}
            # This survives a container restart, so the guard need not be verified against the chain. Deleting the pod counts as a reboot.
            - {name: memory, mountPath: /dev/shm}
      containers:
        - name: cmkms
          image: cmkms
          env: *env
          securityContext: *locked
          volumeMounts: *mounts
          ports:
            - {name: peers, containerPort: 9430}
            - {name: http, containerPort: 8080}
          startupProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 1, failureThreshold: 60}
          livenessProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 10, timeoutSeconds: 3}
          # While one replica is down, none is ready, which blocks rollouts and node drains until all are healthy.
          readinessProbe: {httpGet: {path: "/readyz?all", port: http}, periodSeconds: 2, timeoutSeconds: 2}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 256Mi}
      volumes:
        - {name: config, configMap: {name: cmkms}}
        - {name: key, secret: {secretName: cmkms, defaultMode: 0400}}
        - {name: memory, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
  volumeClaimTemplates:
    - metadata:
        name: home
        # Keep Velero from snapshotting the claim. The volume needs this label too; kustomization.yaml has the command.
        # (backupItemInternal in Velero's pkg/backup/item_backupper.go)
        labels: {velero.io/exclude-from-backup: "true"}
      spec:
        # The only mode that every local provisioner supports. The guard's lock prevents two pods from sharing a home.
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
