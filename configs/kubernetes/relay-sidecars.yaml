# A patch that adds two relays to a node's pod; add-relay.sh applies it. One serves the node, and the other takes over
# when it stops. With a single relay, the node would miss blocks for as long as the kubelet delays a restart: 10 s, 20 s and so on.
spec:
  template:
    spec:
      containers:
        # The name of your node's container.
        - name: node
          volumeMounts:
            - {name: cmkms-socket, mountPath: /run/cometbft}
      # With `restartPolicy: Always`, these are sidecars, which start before the node and outlive it. They name no user, because
      # they need the pod's to open the node's socket.
      initContainers:
        - name: relay-1
          image: cmkms
          restartPolicy: Always
          args: [relay, --http-addr, ":9441"]
          # The node's user cannot enter the image's default home.
          workingDir: /etc/cmkms-relay
          env: &env
            - {name: CMKMS_HOME, value: /etc/cmkms-relay}
          securityContext: &locked
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: &mounts
            - {name: cmkms-socket, mountPath: /run/cometbft}
            # A subPath would hide updates from the relay, which reloads its list of replicas.
            - {name: cmkms-relay-config, mountPath: /etc/cmkms-relay, readOnly: true}
            - {name: cmkms-relay-identity, mountPath: /run/secrets/cmkms-relay, readOnly: true}
          # No probe uses /readyz, which fails on the standby, and on both relays until the node has started.
          readinessProbe: {httpGet: {path: /healthz, port: 9441}, periodSeconds: 2, timeoutSeconds: 2}
          livenessProbe:
            httpGet: {path: /healthz, port: 9441}
            initialDelaySeconds: 30
            periodSeconds: 3
            timeoutSeconds: 3
            # A hung relay blocks its standby until it is killed, and the pod's own grace period may be minutes.
            terminationGracePeriodSeconds: 2
          resources: &resources
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 256Mi}
        - name: relay-2
          image: cmkms
          restartPolicy: Always
          args: [relay, --http-addr, ":9442"]
          workingDir: /etc/cmkms-relay
          env: *env
          securityContext: *locked
          volumeMounts: *mounts
          # This holds back the node, which exits if no signer connects. The first relay has no hook, so that both start together.
          lifecycle:
            postStart:
              exec:
                command: [bash, -c, 'until : </dev/tcp/127.0.0.1/9442; do ((SECONDS < 60)) || exit 1; sleep 0.2; done 2>/dev/null']
          # With a startup probe on a sidecar, Kubernetes 1.35.0 to 1.35.3 may never restart the node after a crash.
          startupProbe: null
          readinessProbe: {httpGet: {path: /healthz, port: 9442}, periodSeconds: 2, timeoutSeconds: 2}
          livenessProbe:
            httpGet: {path: /healthz, port: 9442}
            initialDelaySeconds: 30
            periodSeconds: 3
            timeoutSeconds: 3
            terminationGracePeriodSeconds: 2
          resources: *resources
      volumes:
        - {name: cmkms-socket, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        - {name: cmkms-relay-config, configMap: {name: cmkms-relay}}
        - {name: cmkms-relay-identity, secret: {secretName: cmkms-relay, defaultMode: 0400}}
