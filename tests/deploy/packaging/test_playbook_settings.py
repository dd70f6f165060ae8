"""How the playbook reads an inventory, plans each host's settings and packages, and compares them with the homes."""

import runpy
import subprocess
import tomllib

import pytest

from cmkms.config import settings
from cmkms.config.value_sources import Flags
from cmkms.config.writing import render_sample
from tests.support.packaging.playbook import INVENTORY, ROLE, SETTINGS, hosts, with_homes

review = INVENTORY["review"]
with_settings = SETTINGS["with_settings"]
not_applied = SETTINGS["not_applied"]
prerequisites = runpy.run_path(ROLE / "filter_plugins/prerequisites.py")["prerequisites"]


def test_playbook_knows_every_setting_of_a_replica_and_its_default():
    flags = {one.key for one in (*settings.NODE_SETTINGS, *settings.CHAIN_SETTINGS) if one.flag}
    assert flags - {*INVENTORY["PER_REPLICA_OPTIONS"], *INVENTORY["CLUSTER_OPTIONS"]} == {"id", "peer", "chain_id"}
    assert {one.key for one in settings.RELAY_SETTINGS} == {*INVENTORY["RELAY_OPTIONS"]}
    for name, known in (("DEFAULTS", settings.NODE_SETTINGS), ("RELAY_DEFAULTS", settings.RELAY_SETTINGS)):
        assert SETTINGS[name].items() <= {(one.key, one.default) for one in known}


def test_playbook_knows_which_options_are_lists_and_switches():
    """The controller has no cmkms to ask."""
    flagged = [one for one in (*settings.NODE_SETTINGS, *settings.CHAIN_SETTINGS, *settings.RELAY_SETTINGS) if one.flag]
    assert {one.key for one in flagged if one.kind is settings.Kind.LIST} == {*INVENTORY["_LISTS"], "peer"}
    for key in (one.key for one in flagged if one.kind is settings.Kind.SWITCH):
        assert (INVENTORY["_SWITCHES"][key], INVENTORY["_SWITCHES"][f"no_{key}"]) == ({key: True}, {key: False})


@pytest.mark.parametrize(
    "options",
    [
        ["--http-addr", ":8080"],
        ["--http-addr=:8080"],
        ["--http-addr :8080"],
        '--http-addr ":8080"\n',
        [["--http-addr"], ":8080"],
    ],
)
def test_options_are_accepted_as_people_write_them(options):
    assert hosts({"init_options": options})[0]["replica_settings"] == {"http_addr": ":8080"}


def test_sign_without_proof_is_a_switch_for_the_whole_cluster():
    wanted = hosts({"init_options": "--sign-without-proof"})[0]["cluster_settings"]
    assert INVENTORY["flags"](wanted) == ["--sign-without-proof"]


@pytest.mark.parametrize(
    ("name", "variables", "problem"),
    [
        ("validator", {"chain_id": "other-1"}, "cmkms_chain_id must be the same"),
        ("validator", {"key_file": "other.json"}, "cmkms_key_file must be the same"),
        ("kms1", {"archive": "old.tar.gz"}, "has one value on kms0, kms2 and another on kms1."),
        ("kms2", {"shares": "yes"}, "cmkms_shares must be the same"),
        ("kms2", {"init_options": "--default-ttl 1s"}, "--default-ttl in cmkms_init_options must be the same"),
        ("kms2", {"init_options": "--shares"}, "--shares in cmkms_init_options must be the same"),
        ("validator", {"rpc": "http://sentry"}, "cmkms_rpc has no effect on validator"),
        ("kms0", {"relay_port": 9441}, "cmkms_relay_port has no effect on kms0"),
        ("kms0", {"init_options": "--chain-id other-1"}, "differs from cmkms_chain_id"),
        ("validator", {"relay_options": "--home other"}, "has --home, but takes only"),
        ("kms0", {"init_options": "--http-addr 8080"}, "needs HOST:PORT or :PORT"),
        ("kms0", {"init_options": "--allow-unsafe"}, "has --allow-unsafe, but takes only"),
        ("kms0", {"retired_addrs": "10.0.0.20:9440"}, "cmkms_retired_addrs must be the same"),
        ("kms0", {"init_options": "--rpc"}, "has no value for --rpc"),
        ("kms0", {"init_options": {"http_addr": ":8080"}}, "does not start with an option"),
        ("kms0", {"rpc": "(undefined)"}, "cmkms_rpc on kms0 refers to an undefined variable"),
        ("kms0", {"id": "kms1"}, "kms0, kms1 have the same cmkms_id"),
        ("kms0", {"id": "ip-10-0-0-10.eu-central-1.compute.internal"}, "Set cmkms_id on kms0"),
        ("kms0", {"address": "10.0.0.11"}, "would use the same port at 10.0.0.11"),
        ("kms0", {"address": "10.0.0.10:9430"}, "without a port"),
        ("kms0", {"peer_port": 70000}, "Set cmkms_peer_port on kms0"),
        ("validator", {"node_laddr": "/run/privval.sock"}, "Set cmkms_node_laddr on validator to unix:///PATH"),
        ("validator", {"node_laddr": "unix:///home/gaia/privval.sock"}, "cannot access home directories"),
    ],
)
def test_variable_that_would_not_be_honored_is_refused(name, variables, problem):
    assert problem in review(hosts(**{name: variables}))["problems"][0]


@pytest.mark.parametrize(
    "inventory",
    [
        hosts({"rpc": "http://sentry", "node_user": "gaia"}, kms1={"rpc": "http://nearer"}),
        hosts({"shares": True}, kms1={"shares": "yes"}),
        hosts(kms0={"address": "[fd00::10]"}, kms1={"address": "fd00::10", "peer_port": 9431}),
        hosts(**{name: {"init_options": f"--http-addr {name}:8080"} for name in ("kms0", "kms1", "kms2", "validator")}),
    ],
)
def test_ordinary_inventory_is_accepted(inventory):
    assert review(inventory) == {"problems": [], "warnings": []}


def test_retired_address_needs_a_port():
    [problem] = review(hosts({"retired_addrs": ["10.0.0.20"]}))["problems"]
    assert "cmkms_retired_addrs as HOST:PORT" in problem


def test_relay_gets_its_identity_and_every_additional_replica():
    options = ["--identity=/etc/relay.json", f"--replica=a#{'a' * 64}", f"--replica=b#{'b' * 64}"]
    *_, node = hosts(validator={"relay_options": options})
    assert (node["relay_options"], INVENTORY["relay_identity"](node["variables"])) == (options, "/etc/relay.json")


def test_unused_value_is_only_a_warning_if_it_cannot_affect_the_result():
    overridden = hosts({"rpc": "http://sentry"}, validator={"rpc": "http://other"})
    existing = with_homes(hosts(kms0={"init_options": "--out homes"}), "")
    for inventory in (overridden, existing):
        assert [len(review(inventory)[kind]) for kind in ("problems", "warnings")] == [0, 1]


def edited(replica):
    """Return the settings that a replica's sed script leaves in a generated config.toml."""
    sample = render_sample(Flags(http_addr="127.0.0.1:8080", chain_id="celestia"))
    return tomllib.loads(subprocess.check_output(["sed", "\n".join(replica["sed_script"])], input=sample, text=True))


def test_new_replica_gets_its_own_settings_verbatim():
    url = "https://user:p\\&\"'$é@sentry/a?b=c"
    own = {"rpc": url, "address": "nat.example", "peer_port": 9431, "init_options": "--http-addr :9 --log-level debug"}
    config = edited(with_settings(hosts(kms1=own)[:3])[1])
    assert config.items() >= {"rpc": [url], "raft_addr": ":9431", "http_addr": ":9", "log_level": "debug"}.items()


def test_saved_settings_are_those_of_the_inventorys_chain_and_hold_no_credentials():
    config = """
        vault.token = "secret"
        shares = {recovery = "abcd", sealed_by = "vault:secret"}
        chain_id = "other-1"
        rpc = "other"
        chain = [{id = "testnet-1", validator_addr = "tcp://node:9440", key = "vault:secret"}]
    """
    [replica] = with_homes(hosts()[:1], config)
    own = {"id": "kms0", "peer_address": "10.0.0.10:9430"}
    assert replica["saved"] == own | {"validator_addr": ["tcp://node:9440"], "recovery": "abcd"}


@pytest.mark.parametrize(
    ("config", "variables", "difference"),
    [
        ("", {"rpc": "http://a"}, "rpc is not set, but the inventory has http://a."),
        ('rpc = "https://u:secret@a/secret"', {"rpc": "u:secret@b?secret"}, "rpc is https://...@a/..., but"),
        ('rpc = "https://a/old-secret"', {"rpc": "https://a/secret"}, "the inventory has other credentials"),
        ("", {"init_options": "--http-addr :8080"}, "http_addr is 127.0.0.1:8080, but the inventory has :8080."),
        ("", {"init_options": "--default-ttl 1s"}, "on one host at a time"),
        ("", {"peer_port": 9431}, "the replica is kms0=10.0.0.10:9430, but the inventory has kms0=10.0.0.10:9431."),
        ("", {"id": "first"}, "the inventory has first="),
    ],
)
def test_difference_from_an_existing_home_is_reported(config, variables, difference):
    [found] = not_applied(with_homes(hosts(kms0=variables), config))
    assert found.startswith("Not applied on kms0: ")
    assert difference in found
    assert "secret" not in found


def test_equivalent_and_unmanaged_settings_are_not_reported():
    config = 'rpc = "tcp://b:1/, a:1"\nhttp_addr = "0.0.0.0:8080"\nlog_format = "json"'
    variables = {"rpc": ["http://a:1", "http://b:1"], "init_options": "--http-addr :8080 --log-level info"}
    assert not_applied(with_homes(hosts(variables), config)) == []


def system(family="debian", **changes):
    usual = {"name": "kms0", "architecture": "x86_64", "glibc": "glibc 2.34", "free_mib": 9000, "missing_tools": ""}
    return usual | {"os_name": family, "os_family": family, "has_python": True} | changes


@pytest.mark.parametrize(
    ("host", "manager", "packages"),
    [
        (system("ubuntu debian", missing_tools="gzip "), "apt-get", "gzip"),
        (system("rocky rhel centos fedora", missing_tools="tar gzip "), "dnf", "tar gzip"),
    ],
)
def test_distribution_gets_its_packages(host, manager, packages):
    plan = prerequisites(host)
    assert (plan["command"].split()[0], plan["command"].partition(" -y ")[2], plan["problems"]) == (
        manager,
        packages,
        [],
    )


@pytest.mark.parametrize(
    ("host", "problem"),
    [
        (system(has_python=False), "Install Python 3.15"),
        (system("arch", missing_tools="tar"), "Install tar"),
        (system(architecture="armv7l"), "only on x86-64 and arm64"),
        (system(glibc=""), "needs glibc 2.28"),
    ],
)
def test_unsupported_system_is_refused(host, problem):
    [found] = prerequisites(host)["problems"]
    assert problem in found
