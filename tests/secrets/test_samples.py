"""The key server examples for Compose and Kubernetes: valid commands, and a separate home and ID per server."""

import re
import shlex
from pathlib import Path

import yaml

from tests.support.command_tree import complaint

CONFIGS = Path(__file__).resolve().parents[2] / "configs"


def commands(text):
    """Return the `kms-server` commands in the file's comments."""
    comment = "\n".join(line.lstrip("# ") for line in text.splitlines() if line.startswith("#"))
    found = re.findall(r"(?:cmkms|kms-\$n) +(kms-server .*?)(?: >.*)?\n", comment.replace("\\\n", " ") + "\n")
    return [shlex.split(line.replace("$n", "1")) for line in found]


def test_compose_gives_each_key_server_its_own_home():
    text = (CONFIGS / "kms-compose.yaml").read_text()
    services = yaml.safe_load(text)["services"]
    for number, (name, service) in enumerate(services.items(), 1):
        assert service["command"] == ["kms-server", "--node-id", str(number)]
        assert f"./{name}:/var/lib/cmkms" in service["volumes"]
    assert len(commands(text)) == 2
    assert [complaint(words) for words in commands(text)] == ["", ""]


def test_kubernetes_derives_server_id_from_pod_ordinal():
    text = (CONFIGS / "kms-kubernetes.yaml").read_text()
    [pods] = [document for document in yaml.safe_load_all(text) if document["kind"] == "StatefulSet"]
    assert pods["spec"]["ordinals"]["start"] == 1
    pod = pods["spec"]["template"]["spec"]
    [first], [container] = pod["initContainers"], pod["containers"]
    assert complaint(first["args"]) == ""
    assert container["args"] == ["kms-server"]
    assert container["env"] == first["env"]
