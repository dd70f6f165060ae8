"""The subset of the Kubernetes API that `kubernetes.py` emulates. Decoding fails on any other kind, key or value.

A field belongs here only once the emulation gives it its effect, or a docstring says why a pod cannot observe one.
"""

from collections.abc import Mapping
from typing import Annotated, Literal

import yaml
from msgspec import Meta, Struct, field

from tests.support.packaging.containers import decode

Labels = Mapping[str, str]
PodField = Literal["metadata.name", "metadata.labels['apps.kubernetes.io/pod-index']"]
Mebibytes = Annotated[str, Meta(pattern=r"^\d+Mi$")]


class _Strict(Struct, frozen=True, forbid_unknown_fields=True, rename="camel"):
    pass


class Metadata(_Strict):
    """An object's identity. The one annotation is read only by Velero."""

    name: str = ""
    namespace: str = "default"
    labels: Labels = {}
    annotations: Mapping[Literal["backup.velero.io/backup-volumes-excludes"], str] = {}


class Selector(_Strict):
    match_labels: Labels = {}

    def matches(self, labels: Labels) -> bool:
        return self.match_labels.items() <= labels.items()


class _Object(_Strict, tag_field="kind"):
    api_version: Literal["v1"]
    metadata: Metadata


class Namespace(_Object):
    pass


class ConfigMap(_Object):
    data: dict[str, str]


class ServicePort(_Strict):
    """A port of a headless Service, which appears only in SRV records, because clients connect to the pod directly."""

    name: str
    port: int


class ServiceSpec(_Strict):
    selector: Labels
    ports: list[ServicePort]
    cluster_ip: Literal["None"] = field(name="clusterIP")
    publish_not_ready_addresses: bool = False


class Service(_Object):
    spec: ServiceSpec


class BudgetSpec(_Strict):
    max_unavailable: int
    selector: Selector


class PodDisruptionBudget(_Object):
    api_version: Literal["policy/v1"]
    spec: BudgetSpec


class Variable(_Strict):
    name: str
    value: str = ""
    value_from: dict[Literal["fieldRef"], dict[Literal["fieldPath"], PodField]] | None = None

    def value_in(self, pod: str) -> str:
        if self.value_from is None:
            return self.value
        return pod if self.value_from["fieldRef"]["fieldPath"] == "metadata.name" else pod.rpartition("-")[2]


class ContainerSecurity(_Strict):
    allow_privilege_escalation: bool
    read_only_root_filesystem: bool
    capabilities: dict[Literal["drop"], tuple[Literal["ALL"]]]


class VolumeMount(_Strict):
    name: str
    mount_path: str
    read_only: bool = False


class ContainerPort(_Strict):
    name: str
    container_port: int


class HttpGet(_Strict):
    path: str
    port: str


class Probe(_Strict):
    http_get: HttpGet
    period_seconds: int = 10
    timeout_seconds: int = 1


class Resources(_Strict):
    """Resource bounds. Requests only affect scheduling and provisioning, for which there is always room here."""

    requests: Mapping[Literal["cpu", "memory", "storage"], str] = {}
    limits: Mapping[Literal["memory"], Mebibytes] = {}


class ContainerSpec(_Strict):
    name: str
    image: Annotated[str, Meta(pattern=r"(^|/)cmkms($|[:@])")]
    security_context: ContainerSecurity
    volume_mounts: list[VolumeMount]
    env: list[Variable]
    args: tuple[str, ...] = ()
    resources: Resources = Resources()


class MainContainer(ContainerSpec, kw_only=True):
    ports: list[ContainerPort]
    liveness_probe: Probe
    readiness_probe: Probe


class ConfigMapSource(_Strict):
    name: str
    optional: bool = False


class Volume(_Strict):
    name: str
    config_map: ConfigMapSource


class PodSecurity(_Strict):
    """A pod's identity. The default seccomp profile belongs to the container runtime, so it is not applied here."""

    run_as_non_root: bool
    run_as_user: Annotated[int, Meta(gt=0)]
    run_as_group: int
    fs_group: int
    seccomp_profile: dict[Literal["type"], Literal["RuntimeDefault"]]


class SeparateHosts(_Strict):
    """An anti-affinity term, which always holds because each emulated pod has its own host."""

    topology_key: Literal["kubernetes.io/hostname"]
    label_selector: Selector


class AntiAffinity(_Strict):
    required_during_scheduling_ignored_during_execution: list[SeparateHosts]


class PodSpec(_Strict):
    automount_service_account_token: bool
    enable_service_links: bool
    affinity: dict[Literal["podAntiAffinity"], AntiAffinity]
    security_context: PodSecurity
    init_containers: list[ContainerSpec]
    containers: tuple[MainContainer]
    volumes: list[Volume]
    termination_grace_period_seconds: int = 30

    def __post_init__(self) -> None:
        if self.automount_service_account_token or self.enable_service_links:
            raise ValueError("automountServiceAccountToken and enableServiceLinks must be false")


class PodTemplate(_Strict):
    metadata: Metadata
    spec: PodSpec


class ClaimSpec(_Strict):
    access_modes: tuple[Literal["ReadWriteOnce"]]
    resources: Resources


class Claim(_Strict):
    metadata: Metadata
    spec: ClaimSpec


class StatefulSetSpec(_Strict):
    service_name: str
    replicas: int
    pod_management_policy: Literal["Parallel"]
    update_strategy: dict[Literal["type"], Literal["OnDelete"]]
    persistent_volume_claim_retention_policy: dict[Literal["whenDeleted", "whenScaled"], Literal["Retain"]]
    selector: Selector
    template: PodTemplate
    volume_claim_templates: tuple[Claim]
    ordinals: Mapping[Literal["start"], int] = {}

    def __post_init__(self) -> None:
        if not self.selector.matches(self.template.metadata.labels):
            raise ValueError("the selector must match the template's labels")


class StatefulSet(_Object):
    api_version: Literal["apps/v1"]
    spec: StatefulSetSpec


Manifest = Namespace | ConfigMap | Service | PodDisruptionBudget | StatefulSet


def parse_manifests(text: str) -> list[Manifest]:
    return decode([*yaml.safe_load_all(text)], list[Manifest])
