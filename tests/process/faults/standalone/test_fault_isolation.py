"""Fault isolation: an error in one chain, command or background job is reported while other chains keep signing."""

import asyncio
import json
import os
from contextlib import closing

import pytest

from cmkms.core.errors import OperatorError
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.file import write_key_file
from cmkms.replica.control.client import call
from cmkms.replica.control.requests import (
    AnnounceMaintenance,
    GetKeyHistory,
    GetProgress,
    GetStatus,
    Reload,
)
from judge.node import SimulatedNode
from judge.signer_process import run_cmkms
from tests.support.key_stores import SOFTHSM, InfisicalStandIn, OpenBao, make_token
from tests.support.standalone_replica import CHAIN, OTHER, PATIENCE, SECRET, signs, vote

SECOND_KEY = Ed25519Key(bytes(range(32)))

INJECTED = """
import functools, importlib, inspect, os
from cmkms.core.errors import BrokenInvariantError

def inject(trigger, target, condition, error):
    module, _, path = target.partition(":")
    *parents, name = path.split(".")
    owner = functools.reduce(getattr, parents, importlib.import_module(module))
    original = getattr(owner, name)

    @functools.wraps(original)
    def failing(*args, **kwargs):
        arguments = inspect.signature(original).bind(*args, **kwargs).arguments
        if os.path.exists(trigger) and eval(condition, dict(arguments)):
            raise error("a secret")
        return original(*args, **kwargs)

    setattr(owner, name, failing)
"""
"""Source of a `sitecustomize` module that makes functions fail while their trigger files exist."""

LOADING = {
    "shares": ("cmkms.replica.home.key_loading:read_key_marker", f"key_id == {OTHER!r}"),
    "key": ("cmkms.keys.key_stores:KeyStores.load", f"owner.key_id == {OTHER!r}"),
    "guard": ("cmkms.core.guard.guard:Guard.load_liveness", f"{OTHER!r} in str(self.path)"),
    "signer": ("cmkms.signing.signer:Signer.__init__", f"key_id == {OTHER!r}"),
    "nodes": ("cmkms.daemon.chain_nodes:ChainNodes.use", f"served and served[0].chain_id == {OTHER!r}"),
}
"""The stages of loading a chain, in order."""
RUNNING = {
    "reload": ("cmkms.config.load:read_values", "True"),
    "status": ("cmkms.diagnosis.status.chain:ChainStatuses.find", f"key.chain_id == {OTHER!r}"),
    "history": ("cmkms.monitoring.history:History.record_changes", "True"),
    "command": ("cmkms.replica.commands.membership:_progress", "True"),
    "request": ("cmkms.signing.signer:Signer.submit", f"pending.request.chain_id == {OTHER!r}"),
}


def inject(replica, faults, error="KeyError"):
    """Inject faults into the replica's next process, and return the trigger file for each."""
    triggers = {name: replica.folder / f"fail-{name}" for name in faults}
    calls = [f"inject({str(triggers[name])!r}, *{fault!r}, {error})" for name, fault in faults.items()]
    (replica.folder / "sitecustomize.py").write_text("\n".join([INJECTED, *calls]))
    replica.environment["PYTHONPATH"] = os.pathsep.join(filter(None, [str(replica.folder), os.getenv("PYTHONPATH")]))
    return triggers


async def ask(replica, request):
    return await asyncio.to_thread(call, replica.home / "data/@control", request)


async def reload_until(replica, condition):
    """Reload the configuration until the status satisfies a condition, and return that status."""
    async with asyncio.timeout(PATIENCE):
        while True:
            await ask(replica, Reload())
            if condition(status := json.loads((await ask(replica, GetStatus())).document)):
                return status
            await asyncio.sleep(0.05)


def problem_of(status, chain=OTHER):
    return next((one["waiting_for"] for one in status["chains"] if one["chain_id"] == chain), "not listed")


async def activate(replica, node):
    asking = asyncio.create_task(signs(node, vote(1)))
    await replica.cmkms("cluster", "activate", OTHER, "--never-signed", "--yes", "--confirm", OTHER)
    assert await asking


@pytest.mark.parametrize(
    "stage", [pytest.param(one, marks=() if one == "signer" else pytest.mark.slow) for one in LOADING]
)
async def test_chain_that_fails_to_load_at_startup_is_reported_and_recovers(replica, node, other, stage):
    replica.add_chain(OTHER, other.address)
    trigger = inject(replica, LOADING)[stage]
    trigger.touch()
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))
    problem = (await replica.chain_status(OTHER))["waiting_for"]
    assert ("internal error (KeyError)" in problem, "a secret" in problem) == (True, False)
    assert "KeyError" in replica.events("cannot load this chain, so this replica does not sign for it")[0]["exception"]
    trigger.unlink()
    await reload_until(replica, lambda status: "not been activated" in problem_of(status))
    await activate(replica, other)


async def test_runtime_errors_are_reported_and_do_not_stop_another_chain(replica, node, other):
    triggers = inject(replica, LOADING | RUNNING)
    await replica.start(never_signed=True)
    heights = iter(range(1, 100))
    for stage in LOADING:
        triggers[stage].touch()
        if OTHER not in replica.chains:
            replica.add_chain(OTHER, other.address)
        await reload_until(replica, lambda status: "internal error" in problem_of(status))
        assert await signs(node, vote(next(heights))), stage
        triggers[stage].unlink()
        await reload_until(replica, lambda status: "not been activated" in problem_of(status))
        await replica.invoke("chain", "remove", OTHER, "--yes")
        del replica.chains[OTHER]
        replica.key_file(OTHER).unlink()
    replica.add_chain(OTHER, other.address)
    await reload_until(replica, lambda status: "not been activated" in problem_of(status))
    await activate(replica, other)

    triggers["command"].touch()
    with pytest.raises(OperatorError, match="internal error"):
        await ask(replica, GetProgress(chain=OTHER))
    assert f"{OTHER}: internal error" in " ".join((await replica.status())["troubles"])
    for name in ("reload", "history", "status"):
        triggers[name].touch()
    await ask(replica, AnnounceMaintenance(seconds=1))  # Forces an immediate history update.
    status = await reload_until(replica, lambda status: len(status["troubles"]) == 3)
    assert ("internal error" in problem_of(status), problem_of(status, CHAIN)) == (True, "")
    assert await signs(node, vote(next(heights)))


@pytest.mark.slow
async def test_error_in_node_request_closes_only_that_connection(replica, node, other):
    replica.add_chain(OTHER, other.address)
    trigger = inject(replica, RUNNING)["request"]
    await replica.start(never_signed=True)
    trigger.touch()
    asking = asyncio.create_task(signs(other, vote(1)))
    await replica.logged("unexpected error; the replica keeps running")
    assert await signs(node, vote(1))
    trigger.unlink()
    assert await asking


async def test_broken_invariant_in_a_command_terminates_the_process(replica):
    inject(replica, RUNNING, "BrokenInvariantError")["command"].touch()
    await replica.start(never_signed=True)
    await asyncio.gather(ask(replica, GetProgress()), return_exceptions=True)
    assert await replica.ended() == 1


async def test_malformed_requests_and_corrupt_files_do_not_terminate_the_process(replica, node):
    await replica.start(never_signed=True)
    for chain in ([], {}, 7):
        with pytest.raises(OperatorError, match="must be strings"):
            await ask(replica, GetKeyHistory(chain=chain))
    for content in ("[", json.dumps({f"{CHAIN}#2": {"key": "vault"}})):
        (replica.home / "priv/keys.json").write_text(content)
        await reload_until(replica, lambda status: "keys.json is corrupt" in " ".join(status["troubles"]))
        (replica.home / "priv/keys.json").unlink()
        await reload_until(replica, lambda status: not status["troubles"])
    assert await signs(node, vote(1))


async def test_chain_whose_shares_cannot_be_opened_does_not_prevent_startup(replica, node, other):
    replica.add_chain(OTHER, other.address)
    (replica.home / "priv/born").mkdir(0o700)
    (replica.home / f"priv/born/{OTHER}.shares").write_text("damaged")
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))
    assert "is corrupt" in (await replica.chain_status(OTHER))["waiting_for"]


@pytest.fixture
def store(request, replica):
    """The configuration table of a key store, and the prefix of its key references."""
    match request.param:
        case "encrypted-file":
            (passphrase := replica.home / "priv/passphrase").touch(0o600)
            passphrase.write_text(SECRET)
            yield '[encrypted-file]\npassphrase = "file:priv/passphrase"\n', "encrypted-file:priv/sealed-"
        case "pkcs11":
            replica.environment = make_token(replica.folder, SECRET)
            yield f'[pkcs11]\nmodule = "{SOFTHSM}"\ntoken = "cmkms"\npin = "{SECRET}"\n', "pkcs11:"
        case "infisical":
            with closing(InfisicalStandIn()) as server:
                table = f'site_url = "{server.url}"\nproject_id = "{server.PROJECT}"\nenvironment = "prod"\n'
                yield f'[infisical]\n{table}secret_path = "/"\ntoken = "{server.grant()}"\n', "infisical:"
        case kind:
            with closing(OpenBao()) as server:
                server.mount_transit()
                prefix = "vault:secret/" if kind == "vault" else "vault-transit:"
                yield f'[vault]\naddr = "{server.url}"\ntoken = "{server.token}"\n', prefix


@pytest.mark.parametrize(
    "store",
    [
        "infisical",
        *(pytest.param(one, marks=pytest.mark.slow) for one in ("encrypted-file", "vault", "vault-transit", "pkcs11")),
    ],
    indirect=True,
)
async def test_two_chains_sign_with_keys_in_one_store(replica, node, oracle, store):
    def cmkms(*words):
        return asyncio.to_thread(run_cmkms, *words, "--home", str(replica.home), **replica.environment)

    table, prefix = store
    config = replica.home / "config.toml"
    config.write_text(f"{config.read_text()}\n{table}")
    config.chmod(0o600)
    await cmkms("key", "move", "--to", f"{prefix}first", "--backed-up")
    await replica.start(never_signed=True)
    write_key_file(replica.folder / "second.json", SECOND_KEY)
    async with SimulatedNode("tcp://127.0.0.1:0", OTHER, witness=oracle) as other:
        other.knows(SECOND_KEY.pub_key)
        await cmkms(
            "chain", "add", OTHER, "--validator-addr", other.address, "--key", str(replica.folder / "second.json")
        )
        await activate(replica, other)
        await cmkms("key", "move", OTHER, "--to", f"{prefix}second", "--backed-up")
        assert await signs(node, vote(1))
        await replica.stop()
        await replica.start()
        assert await signs(node, vote(2))
        assert await signs(other, vote(2))
    assert json.loads((replica.home / "data/@keys").read_text()).keys() == {CHAIN, OTHER}
