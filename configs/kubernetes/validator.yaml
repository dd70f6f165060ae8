# A Service for the signer port of the node's pod, which config.toml refers to as `validator_addr`. If the node already has such a
# Service, set publishNotReadyAddresses on it and remove this file from kustomization.yaml.
#
# Do not make it headless. A recreated pod has a new address, and DNS caches commonly serve the old one for another 30 s.
apiVersion: v1
kind: Service
metadata: {name: validator}
spec:
  # A node opens its RPC port only after a signer has connected, so an RPC readiness probe fails until then. Without this
  # setting, the Service would exclude the node until it is ready, and the signer could never reach it.
  publishNotReadyAddresses: true
  # The labels of the node's pod. Use one Service per node.
  selector: {app.kubernetes.io/name: validator}
  ports:
    - {name: privval, port: 26659}
