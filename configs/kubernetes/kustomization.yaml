# Three replicas on three nodes of a Kubernetes cluster. See README.md for details.
#
#   1. Copy this directory, add the consensus key as priv_validator_key.json, and set the chain and node in config.toml.
#      Build and push the image (see Dockerfile), and set its digest below.
#   2. Stop any other signer that serves the node, because the replicas would compete with it. Then: kubectl apply -k .
#   3. Once the old signer cannot restart (for a new key, use --never-signed):
#      kubectl -n validators exec cmkms-0 -- cmkms cluster activate --above now --yes
#      If it reports that the node has been waiting too long, restart the node, and the command will continue.
#
#   4. If you use Velero, exclude the volumes from backups, because an old guard does not know what has been signed since:
#      kubectl label pv $(kubectl -n validators get pvc -l app.kubernetes.io/name=cmkms -o 'jsonpath={.items[*].spec.volumeName}') \
#          velero.io/exclude-from-backup=true
#
# To upgrade or to change config.toml, run `kubectl apply -k .` again, then restart the pods one at a time:
#
#      for n in 0 1 2; do
#          kubectl -n validators exec cmkms-$(((n + 1) % 3)) -- cmkms cluster wait --all --timeout 300 || break
#          kubectl -n validators delete pod cmkms-$n
#      done
#
# For settings that must change everywhere at once (`peer`, `default_ttl`), or while the pods are not ready, run this instead:
#      kubectl -n validators delete pod -l app.kubernetes.io/name=cmkms

apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: validators
resources: [cmkms.yaml, validator.yaml]
images:
  - name: cmkms
    newName: registry.example.org/cmkms
    newTag: 0.1.0
configMapGenerator:
  - name: cmkms
    files: [config.toml]
secretGenerator:
  - name: cmkms
    files: [priv_validator_key.json]
