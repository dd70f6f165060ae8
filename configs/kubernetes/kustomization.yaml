# Three replicas on three nodes of a Kubernetes cluster. README.md has the procedures for setup, upgrades and recovery.
#
# If you use Velero, exclude the volumes from backups, because an old guard does not know what has been signed since:
#
#   kubectl label pv $(kubectl -n validators get pvc -l app.kubernetes.io/name=cmkms -o 'jsonpath={.items[*].spec.volumeName}') \
#       velero.io/exclude-from-backup=true

apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: validators
resources: [cmkms.yaml, validator.yaml, sentry.yaml]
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
