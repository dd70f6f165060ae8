# A Service for the sentry's RPC port, which config.toml refers to as `rpc`. A sentry is a node on the same chain that does not
# depend on a signer. If yours already has an address, put that in config.toml and remove this file from kustomization.yaml.
apiVersion: v1
kind: Service
metadata: {name: sentry}
spec:
  clusterIP: None
  # The labels of exactly one pod. For more sentries, add one Service for each and list them all in `rpc`.
  selector: {app.kubernetes.io/name: sentry}
  ports:
    - {name: rpc, port: 26657}
