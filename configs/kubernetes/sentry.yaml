# A Service for each sentry's RPC port, which config.toml lists in `rpc`. A sentry is a node on the same chain that does not
# depend on a signer. If yours already have addresses, put those in config.toml and remove this file from kustomization.yaml.
# Like the validator's, these Services need a cluster IP, which stays valid in DNS caches when a pod is recreated.
apiVersion: v1
kind: Service
metadata: {name: sentry}
spec:
  # The labels of exactly one pod, so that every query reaches the same node.
  selector: {app.kubernetes.io/name: sentry}
  ports:
    - {name: rpc, port: 26657}
---
apiVersion: v1
kind: Service
metadata: {name: sentry-2}
spec:
  selector: {app.kubernetes.io/name: sentry-2}
  ports:
    - {name: rpc, port: 26657}
