"""Every recipe that we ship is safe to paste: it stops at its first failure, and neither loses nor exposes a secret.

An interactive shell carries on after a failure, so a block must be either one `&&` chain or a subshell with `set -e`.
"""

import os
import re
import subprocess
import textwrap

import pytest
import yaml

from tests.support.markdown import SHELLS, commented_commands, documents, fences, repository

ROOT = repository()
STRICT = "( set -eo pipefail"
FOR_DEVELOPERS = re.compile(r"README\.md|CONTRIBUTING\.md|(benchmarks|tests|docs/design/proof)/")
"""These pages list independent commands to choose from."""
WATCHDOG = "while sleep"
"""The one recipe that must outlive a failure."""
SHIPPED = sorted(
    path
    for path in (ROOT / "configs").rglob("*")
    if path.suffix in {".md", ".service", ".sh", ".toml", ".yaml"} and ".ansible" not in path.parts
)


def name_of(path):
    return str(path.relative_to(ROOT))


def blocks_in(path):
    """Return the blocks of commands in a page, or in a file's comments."""
    text = path.read_text()
    if path.suffix != ".md":
        return commented_commands(text)
    scripts = [textwrap.dedent(fence.text) for fence in fences(text) if fence.language in SHELLS]
    sessions = [fence.text.replace("\\\n", "") for fence in fences(text) if fence.language == "console"]
    return scripts + ["\n".join(re.findall(r"(?m)^ *\$ (.*)", session)) for session in sessions]


def block_with(name, phrase):
    (block,) = (block for block in blocks_in(ROOT / name) if phrase in block)
    return block


PAGES = [path for path in documents() if not FOR_DEVELOPERS.match(name_of(path))]
COMMENTED = [path for path in SHIPPED if path.suffix in {".service", ".yaml"}]
RECIPES = {
    f"{name_of(path)}:{number}": block
    for path in (*PAGES, *COMMENTED)
    for number, block in enumerate(blocks_in(path), 1)
    # The units' comments also show settings.
    if block and not re.match(r"[A-Z]\w+=", block)
}


def as_bash_prints(*blocks):
    """Have Bash parse blocks without running them. It prints a command per line, and ends all but the last with `;`."""
    script = 'for block; do eval "recipe() {\n$block\n}" || exit; declare -f recipe; printf "\\0"; done'
    printed = subprocess.check_output(["bash", "-c", script, "bash", *blocks], text=True)
    return ["\n".join(function.splitlines()[2:-1]).strip() for function in printed.split("\0")[:-1]]


def ignored_failure(body):
    """Return how a block from `as_bash_prints` would carry on after a failure, if at all."""
    code = re.sub(r"(?s)<< ?'END'.*?\nEND\n|'[^']*'|\"[^\"]*\"", "TEXT", body)
    if code.startswith(STRICT):
        if not code.endswith(")"):
            return "a command follows the subshell"
        return "`set -e` ignores a failure before `&&`" if "&&" in code else None
    if re.search(r";|\|\||(?<![&>])&(?!&)", code):
        return "the commands are not joined by `&&`"
    *leading, _ = code.split("&&")
    # `tar` and `grep` fail if their input is missing.
    pipelines = [command.strip() for command in leading if re.search(r"\|(?! (tar|grep) )", command)]
    if not all(pipeline.startswith(("echo ", "printf ")) for pipeline in pipelines):
        return "a pipeline hides a failure"
    return None


def test_every_recipe_stops_at_its_first_failure():
    for name, body in zip(RECIPES, as_bash_prints(*RECIPES.values()), strict=True):
        assert WATCHDOG in body or ignored_failure(body) is None, f"{name}:\n{RECIPES[name]}"


@pytest.mark.parametrize(
    "block",
    [
        "export-state\nrm -r home",
        "export-state && stop\nrm -r home",
        "export-state || true && rm -r home",
        "export-state & wait && rm -r home",
        "export-state | tee state && rm -r home",
        "for pod in a b; do restart $pod; done",
        "(set -eo pipefail\nexport-state && stop\nrm -r home)",
        "(set -eo pipefail\nexport-state)\nrm -r home",
    ],
)
def test_checker_rejects_a_block_that_carries_on(block):
    assert ignored_failure(*as_bash_prints(block))


@pytest.mark.parametrize("script", [path for path in SHIPPED if path.suffix == ".sh"], ids=name_of)
def test_script_stops_at_its_first_failure_and_keeps_its_files_private(script):
    if script.name == "inspect.sh":
        return  # It changes nothing, and reports a failed test as a fact.
    text = script.read_text()
    if '/common.sh"' in text:
        text = script.with_name("common.sh").read_text()
    assert re.search(r"(?m)^set -eu", text)
    assert re.search(r"(?m)^umask 077", text)


def test_recipes_that_write_a_secret_set_the_umask():
    writers = [
        block for block in RECIPES.values() if re.search(r"( >| -out )\w*(\.env|\.pem|\.key|key\.json)\b", block)
    ]
    assert len(writers) > 3
    assert [block for block in writers if "umask 077" not in block] == []


def test_no_example_serves_the_status_on_every_interface_of_a_host():
    texts = {name: block for name, block in RECIPES.items() if "docker run" not in block}
    texts |= {name_of(path): path.read_text() for path in (ROOT / "configs/ansible").rglob("*.yaml")}
    texts["INSTALL"] = (ROOT / "docs/INSTALL.md").read_text()
    assert [name for name, text in texts.items() if re.search(r"http-addr[ ,=\"]+(0\.0\.0\.0)?:\d", text)] == []


def test_containers_publish_only_on_loopback_or_through_wireguard():
    lists = (re.findall(r'(?m)^ +ports: (\[".*)', path.read_text()) for path in SHIPPED if path.suffix == ".yaml")
    ports = [port for found in lists for line in found for port in yaml.safe_load(line)]
    assert ports
    assert [port for port in ports if not port.startswith("127.0.0.1:") and not port.endswith(":51820/udp")] == []


def paste(block, directory, **programs):
    """Run a block as an operator with the usual umask would. `programs` are the bodies of stand-ins."""
    stand_ins = "".join(f"{name}() {{ {body}; }}\n" for name, body in programs.items())
    environment = {"PATH": os.defpath, "HOME": str(directory)}
    command = ["bash", "-c", f"umask 022\n{stand_ins}{block}"]
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, check=False).returncode


def test_openbao_secrets_are_private_and_survive_a_second_paste(tmp_path):
    block = block_with("configs/openbao/compose.yaml", ">.env")
    secrets = tmp_path / "configs/openbao/.env"
    secrets.parent.mkdir(parents=True)
    assert paste(block, tmp_path, docker="true", openssl="false") != 0
    assert not secrets.exists()

    assert paste(block, tmp_path, docker="true", openssl="echo first") == 0
    assert paste(block, tmp_path, docker="true", openssl="echo second") != 0
    assert secrets.read_text() == "SEAL_KEY=first\nTOKEN=first\nPASSWORD=first\n"
    assert secrets.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("has_key", "docker", "succeeds"),
    [(True, "echo new", True), (True, '[ "$2" != exec ]', False), (False, "echo new", False)],
    ids=["success", "export refused", "key still offline"],
)
def test_migration_back_to_kiras_tmkms_loses_nothing(tmp_path, has_key, docker, succeeds):
    guard = tmp_path / "tmkms/state/tmkms/guard"
    guard.parent.mkdir(parents=True)
    state = tmp_path / "tmkms/state/testnet-1-consensus.json"
    for file in (guard, state, tmp_path / ".env"):
        file.write_text("old\n")
    if has_key:
        (tmp_path / "tmkms-secrets").mkdir()
    status = paste(block_with("configs/kira-sekin/README.md", "state export"), tmp_path, docker=docker)
    assert (status == 0, state.read_text()) == (succeeds, "new\n" if succeeds else "old\n")
    assert guard.exists()


def test_copies_of_the_homes_are_erased_only_once_the_key_is_reconstructed(tmp_path):
    block = block_with("docs/KEYS.md", "shares combine")
    for name in ("kms-0", "kms-1"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "share").touch()
    assert paste(block, tmp_path, cmkms="false") != 0
    assert len([*tmp_path.glob("*/share")]) == 2
    assert paste(block, tmp_path, cmkms="true") == 0
    assert [*tmp_path.iterdir()] == []
