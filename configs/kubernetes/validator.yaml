# A Service for the signer port of the node's pod, which config.toml refers to as `validator_addr`. If the node already has such a
# Service, set publishNotReadyAddresses on it and remove this file from kustomization.yaml. If the Service has another name, or
# you rename this one because the name is taken, put that name in config.toml and common.sh too.
#
# Do not make it headless. A recreated pod has a new address, and DNS caches commonly serve the old one for another 30 s.
apiVersion: v1
kind: Service
metadata: {name: validator}
spec:
  # A node opens its RPC port only after a signer has connected, so an RPC readiness probe fails until then. Without this
  # setting, the Service would exclude the node until it is ready, and the signer could never reach it.
  publishNotReadyAddresses: true
  # This must select only one pod, even after you have added a second node with similar labels.
  selector: {statefulset.kubernetes.io/pod-name: validator-0}
  ports:
    - {name: privval, port: 26659}
