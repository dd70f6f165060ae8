# What a second node needs besides its own StatefulSet. README.md says when to add this file to kustomization.yaml.
apiVersion: v1
kind: Service
metadata: {name: validator-2}
spec:
  # As in validator.yaml.
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: validator-2-0}
  ports:
    - {name: privval, port: 26659}
---
# A drain evicts one node only while the other is ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: cmkms-nodes}
spec:
  minAvailable: 1
  selector:
    matchExpressions:
      - {key: statefulset.kubernetes.io/pod-name, operator: In, values: [validator-0, validator-2-0]}
