"""Run the manual's commands as printed, with sudo, from a directory that the service user cannot read."""

import asyncio
import json
import os
import re
import shlex
import shutil
import sys
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager

import pytest

from cmkms.keys.file import encode_key, generate_key
from judge.node import SimulatedNode
from tests.support.command_tree import find_command
from tests.support.machines import machines, on, why_none
from tests.support.markdown import Fence, command_lines, documents, fences, repository
from tests.support.node_rpc import sentry
from tests.support.packaging.machine import Machine, why_not_here
from tests.support.recovery_key import RECOVERY
from tests.support.replica_processes import signed, vote

OBSTACLE = why_none() or why_not_here() or ("" if shutil.which("sudo") else "needs sudo")
HOME = "/var/lib/cmkms"
CMKMS = "sudo -u cmkms cmkms"
ADDRESSES = ["10.0.0.10", "10.0.0.11", "10.0.0.12", "10.0.0.20", "10.0.0.40"]
KEY = generate_key()
SECOND_KEY = generate_key()


def script_of(fence):
    text = fence.text.replace("\\\n", " ")
    return "\n".join(re.findall(r"(?m)^ *\$ (.*)", text)) if fence.language == "console" else text


def printed(page, phrase):
    """Return the commands in the first block of a page that contains `phrase`."""
    blocks = fences((repository() / "docs" / f"{page}.md").read_text())
    return script_of(next(block for block in blocks if phrase in block.text)).strip()


def without_sentries(script):
    """Remove `--rpc`, because the simulated nodes, which listen in the relays' place, have no chain behind them."""
    return re.sub(r"--rpc \S+", "", script)


def shell(host, script):
    return host.run("bash", "-ec", f"cd /root/private\n{script}")


def install(host):
    host.share(sys.executable, repository() / "cmkms")
    host.write("/usr/local/bin/cmkms", f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -P -m cmkms "$@"\n')
    host.write("/etc/hosts", f"127.0.0.1 localhost {os.uname().nodename}\n")  # sudo resolves the host's name
    host.run("mkdir", "-p", "-m", "700", "/root/private", "/etc/systemd/system")
    unit = (repository() / "configs/cmkms.service").read_text().replace("/opt/cmkms", "/usr/local")
    host.write("/etc/systemd/system/cmkms.service", unit)
    for name, key in (("priv_validator_key", KEY), ("testnet-2", SECOND_KEY)):
        host.write(f"/root/private/{name}.json", encode_key(key).decode())
    shell(host, f"chmod 600 *.json; chmod 755 /usr/local/bin/cmkms; id cmkms || useradd --system -U -d {HOME} cmkms")


@pytest.fixture
def site(tmp_path):
    """Three hosts with shares of `KEY`, and the network of each address. Each host sees every home under /mnt."""
    if OBSTACLE:
        pytest.skip(OBSTACLE)
    with ExitStack() as stack:
        networks = stack.enter_context(machines(ADDRESSES))
        hosts = []
        for number, network in enumerate(networks[:3]):
            (disk := tmp_path / "disks" / f"kms-{number}").mkdir(parents=True)
            disks = {HOME: disk, "/mnt": disk.parent}
            hosts.append(stack.enter_context(Machine(tmp_path / disk.name, disks, network)))
            install(hosts[-1])
        init = without_sentries(printed("KEYS", "cluster init --shares"))
        shell(hosts[0], f"{init} --key priv_validator_key.json; cp -a homes/* /mnt")
        for host in hosts:
            shell(host, f"chown -R cmkms:cmkms {HOME}; systemctl start cmkms")
        for host in hosts:
            shell(host, f"{CMKMS} cluster wait --skip-inactive")
        shell(hosts[0], printed("MIGRATING", "--never-signed") + " --yes")
        yield hosts, networks


def test_service_user_is_never_given_a_relative_path():
    scripts = (script_of(fence) for document in documents() for fence in fences(document.read_text()))
    paths = []
    for line in re.findall(r"sudo -u \S+ (cmkms .*)", "\n".join(scripts)):
        command, words = find_command(command_lines(Fence("sh", line))[0][1:])
        values, _, _ = command.make_parser(command.context_class(command)).parse_args(list(words))
        for value in (values.get(item.name) for item in command.params if item.metavar in {"FILE", "PATH", "DIR"}):
            paths += [value] if isinstance(value, str) else value or []
    assert paths
    assert [path for path in paths if not path.startswith("/")] == []


@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_one_of_two_chains_moves_to_tmkms_and_back(site):
    hosts, networks = site

    async def run(script, host=hosts[0]):
        return await asyncio.to_thread(shell, host, script)

    async def everywhere(script):
        await asyncio.gather(*(run(script, host) for host in hosts))

    @asynccontextmanager
    async def node_of(chain, number, key):
        node = SimulatedNode(f"tcp://{ADDRESSES[3 + number]}:9440", chain)
        node.knows(key.pub_key)
        async with AsyncExitStack() as stack:
            with on(networks[3 + number]):
                await stack.enter_async_context(node)
            yield node

    await everywhere(without_sentries(printed("CHAINS", "chain add testnet-2")))
    await everywhere("test ! -e testnet-2.json")
    await run(f"(umask 077; cat {HOME}/priv/testnet-2/priv_validator_key.json >testnet-2.json)")
    await everywhere(f"{CMKMS} cluster wait --skip-inactive")
    await run(f"{CMKMS} cluster activate testnet-2 --never-signed --yes")

    add = f"{CMKMS} chain add testnet-3 --validator-addr tcp://10.0.0.40:26660 --key"
    for mistake in (
        f"{add} testnet-2.json",
        f"{CMKMS} state export testnet-1 --out state.json",
        f"{CMKMS} shares recovery-key --out recovery.key",
    ):
        said = await run(f"! {mistake}")
        assert ("by user cmkms" in said, "chown" in said) == (True, False), said
    await run("install -d -o nobody /home/operator; install -o nobody testnet-2.json /home/operator")
    assert "use a copy that user cmkms owns" in await run(f"cd /home/operator; ! {add} testnet-2.json")
    assert "that this user can read" in await run(f"! {CMKMS} cluster activate testnet-1 --from testnet-2.json")
    assert "[vault]" in await run(f"{add} vault:secret/validator; {CMKMS} chain remove testnet-3 --yes")

    async with node_of("testnet-1", 0, KEY) as node:
        await signed(node, vote(1))
        for group in ("key", "shares"):
            assert "tmkms" in await run(f"{CMKMS} {group} show testnet-1")
        ssh = f'ssh() {{ home={HOME} host=$1; shift; "${{@/$home//mnt/$host}}"; }}\n'
        await run(ssh + printed("KEYS", "ssh kms-0"))
        assert KEY.address in await run(printed("KEYS", "shares combine"))
        await signed(node, vote(2))

    assert "cmkms chain remove testnet-1" in await run(printed("MIGRATING", "state export"))
    assert json.loads(await run("cat testnet-1-consensus.json"))["height"] == "2"
    await everywhere("echo y | " + printed("MIGRATING", "chain remove"))
    async with node_of("testnet-2", 1, SECOND_KEY) as node:
        await signed(node, vote(1))

    await everywhere(f"{CMKMS} chain add testnet-1 --validator-addr tcp://10.0.0.20:9440")
    assert "done: reclaimed the key" in await run(f"{CMKMS} cluster activate testnet-1 --confirm testnet-1")
    assert "the guard" in await run(printed("INCIDENTS", "state import"))


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_rotation_to_shares_warns_first_and_asks_for_no_key_file(site):
    hosts, networks = site
    with ExitStack() as stack:
        for host, network in zip(hosts, networks[:3], strict=True):
            with on(network):
                url = stack.enter_context(sentry([], validator=KEY.address))
            shell(host, f"""printf '[shares]\\nrecovery = "{RECOVERY}"\\n' >>{HOME}/config.toml""")
            shell(host, f"""sed -i '1i rpc = "{url}"' {HOME}/config.toml; systemctl restart cmkms""")
            shell(host, f"{CMKMS} cluster wait")
        first, resumed = (shell(hosts[0], printed("KEYS", "cmkms key rotate")) for _ in range(2))
    assert first.index("tmkms") < first.index("is ready")
    for said in (first, resumed):
        assert ("recovery key" in said, "Back up" in said) == (True, False)
