"""`cmkms init --from` creates a home for a running node or tmkms, and only ever reads that signer."""

import json
import os
import shutil
import socket
from contextlib import ExitStack, suppress
from dataclasses import replace

import pytest

from cmkms import __version__
from cmkms.config.cutover_record import pending_record
from cmkms.config.home import Home
from cmkms.keys.file import write_key_file
from cmkms.keys.secp256k1 import Secp256k1Key
from tests.support.fake_rpc import serve
from tests.support.key_files import b64
from tests.support.markdown import repository
from tests.support.old_signers import (
    CHAIN,
    HEIGHT,
    KEY,
    OTHER_KEY,
    Chain,
    NodeHome,
    TmkmsHome,
    files_in,
    tmkms_config,
    write,
)
from tests.support.ports import free_port

NODE_ADDRESS = "tcp://127.0.0.1:26659"
"""Where tmkms dials. No replica starts in these tests, so nothing connects to it."""


@pytest.fixture
def chain():
    return Chain()


@pytest.fixture
def rpc(chain):
    with serve(chain.node_state) as url:
        yield url


@pytest.fixture
def node(tmp_path, rpc):
    return NodeHome(tmp_path / "my node", rpc)


@pytest.fixture
def tmkms(tmp_path, rpc):
    return TmkmsHome(tmp_path / "my tmkms", rpc, NODE_ADDRESS)


@pytest.fixture(params=["node", "tmkms"])
def signer(request):
    return request.getfixturevalue(request.param)


def init(operator, signer, *flags, path=None):
    return operator.at_home("init", "--from", str(path or signer.path), *signer.init_flags, *flags)


def created(operator, signer, *flags, path=None):
    """Return the configuration of the new home, after asserting that the command has succeeded."""
    result = init(operator, signer, *flags, path=path)
    assert result.code == 0, result
    return operator.config()


def refusal(operator, signer, *flags):
    """Return the error, after asserting that no home was created and that the signer's files are as they were."""
    before = signer.files()
    error = init(operator, signer, *flags).refused
    assert not operator.home.exists()
    assert signer.files() == before
    return error


def test_home_is_standalone_with_the_signers_key_chain_and_rpc(operator, signer, rpc):
    config = created(operator, signer)
    (chain,) = config.chains
    assert (chain.chain_id, chain.rpc, len(config.peers)) == (CHAIN, (rpc,), 1)
    assert operator.loaded().key.pub_key == KEY.pub_key
    assert operator.key_file.stat().st_mode & 0o777 == 0o600


def test_old_signers_files_are_unchanged(operator, signer):
    before = signer.files()
    created(operator, signer)
    assert signer.files() == before


def test_service_is_offered_by_the_installations_link(operator, signer, tmp_path, monkeypatch):
    prefix = tmp_path / f"cmkms-{__version__}"
    prefix.mkdir()
    (prefix / "install.sh").touch()
    (tmp_path / "cmkms").symlink_to(prefix)
    monkeypatch.setattr("sys.prefix", str(prefix))
    assert f"sudo {tmp_path}/cmkms/install.sh --service {operator.home}\n" in init(operator, signer).out


def test_output_names_the_validator_and_the_next_commands_but_not_the_key(operator, signer):
    said = init(operator, signer).out
    assert f"{KEY.address}, from {signer.key_file}" in said
    assert f"cmkms start --home {operator.home}" in said
    assert f"cmkms cluster activate --home {operator.home}" in said
    assert b64(KEY.expose_secret()[:30]) not in said


def test_id_is_the_host_name_without_its_domain(operator, node, monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: "val-1.example.org")
    assert created(operator, node).own_peer.id == "val-1"


def test_explicit_id_overrides_the_host_name(operator, node):
    assert created(operator, node, "--id", "kms-0").own_peer.id == "kms-0"


def test_chain_id_comes_from_the_running_node_if_its_genesis_is_stale(operator, node):
    write(node.directory / "config" / "genesis.json", json.dumps({"chain_id": "before-the-fork-1"}))
    assert created(operator, node).chains[0].chain_id == CHAIN


def test_replica_takes_the_address_that_tmkms_dials(operator, tmkms):
    assert [*map(str, created(operator, tmkms).chains[0].validator_addrs)] == [NODE_ADDRESS]


def test_rpc_defaults_to_the_usual_port_on_the_host_that_tmkms_dials(operator, tmp_path, chain):
    host = f"127.77.{os.getpid() // 250 % 250}.{os.getpid() % 250 + 1}"
    with serve(chain.node_state, at=(host, 26657)) as url:
        tmkms = TmkmsHome(tmp_path / "tmkms", url, f"tcp://{host}:26659")
        assert operator.at_home("init", "--from", str(tmkms.path)).code == 0
    assert operator.config().chains[0].rpc == (url,)


@pytest.mark.parametrize("root", ["elsewhere", "../elsewhere", "{tmp}/elsewhere"], ids=["inside", "beside", "absolute"])
def test_key_and_state_are_read_from_their_configured_paths(operator, tmp_path, rpc, root):
    root = root.format(tmp=tmp_path)
    node = NodeHome(tmp_path / "node", rpc, f"{root}/key.json", f"{root}/state.json")
    write_key_file(node.directory / "config" / "priv_validator_key.json", OTHER_KEY)
    created(operator, node)
    assert operator.loaded().key.pub_key == KEY.pub_key


def test_tmkms_with_container_paths_is_read_from_beside_its_configuration(operator, tmp_path, rpc):
    tmkms = TmkmsHome(tmp_path / "volume", rpc, NODE_ADDRESS, mounted_at="/tmkms")
    assert f"{KEY.address}, from {tmkms.key_file}" in init(operator, tmkms).out


@pytest.mark.parametrize("path", ["~/my node/", "~/.gaia", "~/.gaia/config", "~/.gaia/config/config.toml", "my node"])
def test_node_can_be_named_in_the_usual_ways(operator, node, tmp_path, monkeypatch, path):
    (tmp_path / ".gaia").symlink_to(node.directory)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    assert created(operator, node, path=path).chains[0].chain_id == CHAIN


@pytest.mark.parametrize("path", [".", "config.toml"])
def test_node_can_be_named_from_inside_its_config_directory(operator, node, monkeypatch, path):
    monkeypatch.chdir(node.config_file.parent)
    assert created(operator, node, path=path).chains[0].chain_id == CHAIN


@pytest.mark.parametrize(("start", "newline"), [("", "\r\n"), ("\ufeff", "\n")], ids=["crlf", "bom"])
def test_configuration_saved_on_windows_is_accepted(operator, signer, start, newline):
    signer.config_file.write_text(start + signer.config_file.read_text(), newline=newline)
    assert created(operator, signer).chains[0].chain_id == CHAIN


def test_secp256k1_key_of_a_node_is_accepted(operator, node, chain):
    key = Secp256k1Key(b"s" * 32)
    chain.address = key.address
    node.write_key(key)
    node.record_precommit(HEIGHT, key)
    created(operator, node)
    assert operator.loaded().key.pub_key == key.pub_key


def test_status_page_moves_on_from_a_busy_default_port(operator, node):
    with ExitStack() as held:
        with suppress(OSError):  # Another program has the port, which does just as well.
            held.enter_context(socket.create_server(("127.0.0.1", 8080)))
        assert 8080 < created(operator, node).http_addr.port < 8100


def test_busy_explicit_status_port_is_refused(operator, node):
    with socket.create_server(("127.0.0.1", 0)) as busy:
        address = f"127.0.0.1:{busy.getsockname()[1]}"
        error = refusal(operator, node, "--http-addr", address)
    assert "--http-addr" in error
    assert address in error


def test_unreachable_rpc_is_refused(operator, tmp_path):
    node = NodeHome(tmp_path / "node", f"http://127.0.0.1:{free_port()}")
    assert "cannot check the key against the running node" in refusal(operator, node)


def test_rpc_of_another_chain_than_that_of_tmkms_is_refused(operator, tmkms, chain):
    chain.id = "other-1"
    assert f"is on chain other-1, not {CHAIN}" in refusal(operator, tmkms)


def test_node_on_another_chain_than_the_named_one_is_refused(operator, node):
    assert f"is on chain {CHAIN}, not other-1" in refusal(operator, node, "--chain-id", "other-1")


def test_key_that_the_node_does_not_know_is_refused(operator, signer):
    signer.write_key(OTHER_KEY)
    assert f"is the key of {OTHER_KEY.address}, which" in refusal(operator, signer)


def test_state_behind_the_chains_votes_is_refused(operator, signer):
    signer.record_precommit(HEIGHT - 1)
    error = refusal(operator, signer)
    assert f"block {HEIGHT} has this validator's vote, but {signer.state_file} ends at height {HEIGHT - 1}" in error


def test_old_state_of_a_validator_that_has_not_voted_since_is_accepted(operator, signer, chain):
    for _ in range(3):
        chain.add_block(has_vote=False)
    assert f"at height {HEIGHT + 3}" in init(operator, signer).out


def test_node_that_has_a_remote_signer_is_refused(operator, node):
    node.use_signer_at(NODE_ADDRESS)
    assert "this node uses a remote signer" in refusal(operator, node)


def test_tmkms_with_several_chains_is_refused(operator, tmkms):
    second = tmkms_config("other-1", "tcp://127.0.0.1:36659", state="other.json", identity="id", key=tmkms.key_file)
    write(tmkms.path, tmkms.path.read_text() + second)
    assert "serves several chains" in refusal(operator, tmkms)


def test_tmkms_with_a_yubihsm_is_refused(operator, tmkms):
    without_provider = tmkms.path.read_text().partition("[[providers.softsign]]")[0]
    write(tmkms.path, f'{without_provider}[[providers.yubihsm]]\nkeys = [{{key = 1, chain_ids = ["{CHAIN}"]}}]\n')
    assert "use `cmkms import` instead" in refusal(operator, tmkms)


@pytest.mark.parametrize("name", ["horcrux-single", "horcrux-2of3/cosigner_1"])
def test_horcrux_is_refused(operator, tmp_path, rpc, name):
    horcrux = shutil.copytree(repository() / "tests/data/signers" / name, tmp_path / "horcrux")
    assert "use `cmkms import` instead" in operator.refused("init", "--from", str(horcrux), "--rpc", rpc)
    assert not operator.home.exists()


def test_gno_node_is_refused_with_its_procedure(operator, node):
    write(node.config_file, 'moniker = "gno"\n[consensus.priv_validator]\nlocal_signer = "priv_validator_key.json"\n')
    assert "CHAINS.md#gnoland" in refusal(operator, node)


def test_story_node_is_refused_with_its_procedure(operator, node):
    write(node.config_file.with_name("story.toml"), 'network = "story"\n')
    assert "CHAINS.md#story" in refusal(operator, node)


def test_sei_node_is_refused_without_a_sentry(operator, node, rpc):
    write(node.config_file, f'[priv-validator]\nladdr = ""\n[rpc]\nladdr = "{rpc.replace("http", "tcp")}"\n')
    assert "Pass --rpc with a sentry" in refusal(operator, node)


def test_sei_node_behind_tmkms_is_recognized_by_its_version(operator, tmkms, chain):
    with serve(lambda: replace(chain.node_state(), node_info={"version": "0.35.0-unreleased"})) as url:
        assert "Pass --rpc with a sentry" in refusal(operator, tmkms, "--rpc", url)


def test_sei_node_with_autobahn_is_refused(operator, node):
    write(node.config_file, 'autobahn-config-file = "autobahn.json"\n[priv-validator]\nladdr = ""\n')
    assert "Autobahn" in refusal(operator, node)


@pytest.mark.parametrize(
    ("anchor", "line"),
    [("reconnect = true", 'max_height = "200"'), ("[[chain]]", 'state_hook = { cmd = ["true"], fail_closed = true }')],
)
def test_safety_setting_of_tmkms_is_refused_by_name(operator, tmkms, anchor, line):
    tmkms.edit(anchor, f"{anchor}\n{line}")
    assert f"sets {line.split()[0]}, for which" in refusal(operator, tmkms)


@pytest.mark.parametrize(
    ("others_power", "has_sentry", "is_warned"),
    [
        pytest.param(1, False, True, id="needed key without a sentry"),
        pytest.param(1, True, False, id="needed key with a sentry"),
        pytest.param(9, False, False, id="key that is not needed"),
    ],
)
def test_needed_key_without_a_sentry_is_told_what_a_reboot_takes(
    operator, tmkms, chain, others_power, has_sentry, is_warned
):
    chain.others_power = others_power
    with serve(lambda: replace(chain.node_state(), own_address="")) as sentry:
        result = init(operator, tmkms, *(("--rpc", sentry) if has_sentry else ()))
    assert result.code == 0
    assert ("after a reboot the chain will halt until you confirm" in result.err) is is_warned


def test_node_id_that_tmkms_checks_is_refused(operator, tmkms):
    tmkms.edit("tcp://", f"tcp://{'ab' * 20}@")
    assert "sets a node ID in addr" in refusal(operator, tmkms)


def test_missing_state_file_is_refused(operator, signer):
    signer.state_file.unlink()
    assert f"{signer.state_file} does not exist" in refusal(operator, signer)


@pytest.mark.parametrize(("others_power", "is_refused"), [(1, True), (9, False)])
def test_silent_endpoint_is_refused_only_if_the_chain_would_wait_for_it(
    operator, tmkms, chain, others_power, is_refused
):
    chain.others_power = others_power
    result = init(operator, tmkms, "--rpc", f"http://127.0.0.1:{free_port()}")
    assert ("until every endpoint responds" in result.err) is is_refused
    assert operator.home.exists() is not is_refused


@pytest.mark.parametrize(
    ("flags", "environment"),
    [(["--priv_validator_laddr="], {}), ([], {"GAIAD_PRIV_VALIDATOR_STATE_FILE": "elsewhere.json"})],
    ids=["flag", "variable"],
)
def test_node_whose_process_overrides_its_files_or_signer_is_refused(operator, node, flags, environment):
    with node.running(*flags, **environment) as pid:
        assert f"the node (process {pid}) was started with" in refusal(operator, node)


def test_node_is_read_with_its_defaults_whatever_else_is_in_its_home(operator, node, rpc):
    write(node.config_file, '# priv_validator_laddr = "tcp://127.0.0.1:26659"\n')
    write(node.directory / "relayer.yaml", "chains: [a, b]\n")
    write(node.directory / "template.yml", "{{ not yaml\n")
    write(node.directory / "tmkms.toml", tmkms_config(CHAIN, NODE_ADDRESS, state="s", identity="i", key="k"))
    assert created(operator, node, "--rpc", rpc).chains[0].chain_id == CHAIN
    assert KEY.address in operator.run("import", str(node.path)).out


def test_second_configuration_at_the_top_of_a_nodes_home_is_ambiguous(operator, node):
    shutil.copy(node.config_file, node.directory)
    assert "has several configurations" in refusal(operator, node)


def test_genesis_file_is_not_read(operator, node, monkeypatch):
    opened = []
    real_open = os.open
    monkeypatch.setattr(
        os, "open", lambda path, *more, **options: opened.append(path) or real_open(path, *more, **options)
    )
    created(operator, node)
    assert node.config_file in opened
    assert node.config_file.with_name("genesis.json") not in opened


@pytest.mark.parametrize(
    ("flags", "variable"),
    [
        ([], None),
        ([], "conf/../tmkms.toml"),
        (["-c", "tmkms.toml"], "ignored.toml"),
        (["-ctmkms.toml"], None),
        (["-vc", "tmkms.toml"], None),
        (["--config", "tmkms.toml"], None),
        (["-v", "--config=tmkms.toml"], None),
    ],
)
def test_relative_paths_are_learned_from_the_running_tmkms(operator, tmp_path, rpc, flags, variable):
    tmkms = TmkmsHome(tmp_path / "tmkms", rpc, NODE_ADDRESS, mounted_at=".")
    (tmkms.directory / "conf").mkdir()
    assert "in its working directory" in refusal(operator, tmkms)
    environment = {"TMKMS_CONFIG_FILE": variable} if variable else {}
    with tmkms.running(*flags, directory=tmkms.directory, **environment):
        created(operator, tmkms)
    assert pending_record(Home(operator.home), CHAIN).state == str(tmkms.state_file)


def test_tmkms_that_runs_twice_with_different_states_is_refused(operator, tmp_path, rpc):
    tmkms = TmkmsHome(tmp_path / "tmkms", rpc, NODE_ADDRESS, mounted_at=".")
    shutil.copytree(tmkms.directory, tmp_path / "copy")
    with tmkms.running(directory=tmkms.directory), tmkms.running(directory=tmp_path / "copy"):
        assert "tmkms is running twice" in refusal(operator, tmkms)


def test_existing_home_is_refused_and_unchanged(operator, signer):
    created(operator, signer)
    before = files_in(operator.home)
    assert "is already a home directory" in init(operator, signer).refused
    assert files_in(operator.home) == before


def test_interrupted_command_can_be_repeated(operator, signer):
    created(operator, signer)
    operator.config_file.unlink()  # It is written last.
    before = files_in(operator.home)
    assert created(operator, signer).chains[0].chain_id == CHAIN
    assert before.items() < files_in(operator.home).items()


def test_interrupted_home_of_another_validator_keeps_its_key(operator, node):
    created(operator, node)
    operator.config_file.unlink()
    operator.key_file.unlink()
    write_key_file(operator.key_file, OTHER_KEY)
    before = files_in(operator.home)
    assert "is another validator's key" in init(operator, node).refused
    assert files_in(operator.home) == before
