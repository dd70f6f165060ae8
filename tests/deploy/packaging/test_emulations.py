"""The emulations of Compose, Kubernetes, Dockerfiles and systemd accept the shipped files, and reject the rest."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.packaging import machine
from tests.support.packaging.compose import Engine, Service, decode_project
from tests.support.packaging.containers import NotEmulatedError, why_no_containers
from tests.support.packaging.dockerfile_steps import DockerfileError, build, parse
from tests.support.packaging.manifests import parse_manifests
from tests.support.packaging.recipes import Shell

CONFIGS = Path(__file__).resolve().parents[3] / "configs"


@pytest.mark.parametrize("file", ["compose", "kira-sekin/cmkms", "kira-sekin/signer", "kira-sekin/validator"])
def test_compose_file_uses_only_emulated_keys(file):
    services = yaml.safe_load((CONFIGS / f"{file}.yaml").read_text().replace("!override", ""))["services"]
    assert {key for service in services.values() for key in service} <= {*Service.__struct_fields__}


@pytest.mark.parametrize(
    "setting",
    [
        {"pid": "host"},
        {"env_file": ["settings"]},
        {"network_mode": "service:other"},
        {"restart": "on-failure"},
        {"security_opt": ["seccomp:profile.json"]},
        {"networks": {"default": {"aliases": ["other"]}}},
        {"volumes": [{"type": "volume", "source": "home", "target": "/home"}]},
    ],
    ids=lambda setting: next(iter(setting)),
)
def test_compose_rejects_unimplemented_setting(setting):
    with pytest.raises(NotEmulatedError, match=next(iter(setting))):
        decode_project({"name": "test", "services": {"one": {"image": "cmkms"} | setting}})


# A setting, and a command that succeeds only with it.
EFFECTS = [
    ({"network_mode": "none"}, "! ip route | grep default"),
    ({"read_only": True}, "! touch /file"),
    ({"volumes": [".:/opt:ro"]}, "! touch /opt/file"),
    ({"user": "7:7"}, "id -u | grep 7"),
    ({"hostname": "custom"}, "uname -n | grep custom"),
    ({"extra_hosts": ["extra:10.9.9.9"]}, "getent hosts extra"),
    ({"cap_drop": ["ALL"]}, "! chown 7 /opt"),
    ({"cap_add": ["NET_ADMIN"]}, "ip link set lo down"),
    ({"security_opt": ["no-new-privileges:true"]}, "grep 'NoNewPrivs:.1' /proc/self/status"),
    ({"ulimits": {"nofile": 77}}, "ulimit -n | grep -x 77"),
    ({"sysctls": {"net.ipv4.ip_default_ttl": 77}}, "grep 77 /proc/sys/net/ipv4/ip_default_ttl"),
]


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.skipif(bool(why_no_containers()), reason=why_no_containers())
@pytest.mark.parametrize(("setting", "check"), EFFECTS, ids=[next(iter(setting)) for setting, _ in EFFECTS])
def test_compose_setting_takes_effect(tmp_path, setting, check):
    (tmp_path / "Dockerfile").write_text("FROM debian:stable")
    plain = {"image": "debian", "command": ["sh", "-c", check]}
    (tmp_path / "compose.yaml").write_text(yaml.dump({"name": "t", "services": {"off": plain, "on": plain | setting}}))
    images = {"debian": build(tmp_path / "Dockerfile", tmp_path / "image")}
    with ExitStack() as cleanup:
        shell = Shell(tmp_path, "docker", Engine(tmp_path / "docker", images, {}, cleanup).docker, cleanup)
        script = "for name in off on; do if docker compose run --rm $name &>$name.log; then echo $name; fi; done"
        assert shell.run(script) == "on\n"


def mappings(node: object) -> Iterator[dict[str, Any]]:
    if isinstance(node, dict):
        yield node
        yield from mappings([*node.values()])
    elif isinstance(node, list):
        for item in node:
            yield from mappings(item)


def test_kubernetes_rejects_an_unknown_key_at_every_level_of_a_shipped_manifest():
    for document in yaml.safe_load_all((CONFIGS / "kms-kubernetes.yaml").read_text()):
        assert len(parse_manifests(yaml.dump(document))) == 1
        for mapping in [*mappings(document)]:
            mapping["unknown"] = True
            with pytest.raises(NotEmulatedError):
                parse_manifests(yaml.dump(document))
            del mapping["unknown"]


@pytest.mark.parametrize(
    ("old", "new"),
    [("OnDelete}", "RollingUpdate}"), ("[ReadWriteOnce]", "[ReadWriteMany]"), ("StatefulSet\n", "Deployment\n")],
)
def test_kubernetes_rejects_unimplemented_value(old, new):
    with pytest.raises(NotEmulatedError, match=new.strip("[]}\n")):
        parse_manifests((CONFIGS / "kms-kubernetes.yaml").read_text().replace(old, new))


@pytest.mark.parametrize(
    "line",
    [
        "ADD a b",
        "ARG VERSION=1",
        "COPY --chown=1 a b",
        "ENV PATH=/opt:$PATH",
        "FROM --platform=linux/arm64 debian:stable",
        "FROM scratch",
        "RUN --network=none true",
        "STOPSIGNAL SIGKILL",
    ],
)
def test_dockerfile_runner_rejects_unimplemented_form(line):
    with pytest.raises(DockerfileError, match="does not implement"):
        parse(line)


@pytest.mark.parametrize("unit", sorted(CONFIGS.glob("*.service")), ids=lambda unit: unit.stem)
def test_unit_uses_only_settings_that_the_fake_systemctl_knows(unit):
    keys = {line.partition("=")[0] for line in unit.read_text().splitlines() if line[:1].isalpha()}
    assert keys <= {*machine.UNIT_SETTINGS}


@pytest.mark.skipif(bool(machine.why_not_here()), reason=machine.why_not_here())
def test_fake_systemctl_rejects_unknown_setting_and_command(tmp_path):
    with machine.Machine(tmp_path, {}) as host:
        host.write("/etc/systemd/system/a.service", "[Service]\nUser=root\nExecStart=/bin/true\nPrivateNetwork=yes\n")
        assert host.run("sh", "-c", "! systemctl start a") == "not emulated: PrivateNetwork=yes\n"
        assert host.run("sh", "-c", "! systemctl mask a") == "not emulated: mask a\n"
