"""Follow the manual's procedures on the recommended installation, with the commands that their own pages give."""

import json
import re
import shutil

import pytest

from tests.chain.manual import Section, blocks, filled, with_addresses, with_one_node
from tests.deploy.ansible.chain import deploy_and_sign
from tests.deploy.ansible.site import REPLICAS
from tests.support.binaries import COMETBFT_0_38, MINID
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.proof, pytest.mark.timeout(800)]
PROGRAMS = (COMETBFT_0_38, MINID)

CMKMS = "sudo -u cmkms cmkms"
SURVIVORS = REPLICAS[:2]
RELAY_PAGE = ("INSTALL.md", "Installing the relay")


def identity(site, name):
    return site.cmkms(name, "identity", "show").splitlines()[0]


def check_voting(site, chain):
    first = chain.wait_for_vote()
    assert chain.missed(first, chain.wait_for_vote()) == []
    for name in REPLICAS:
        assert re.match(r"CAN SIGN( for 2 of 2 chains)?, and 1 more replica can fail", site.cmkms(name, "status"))


def cut_over(site, chain):
    page = Section("MIGRATING.md", "Cut over")
    assert chain.address in site.follow("kms-0", page[f"{CMKMS} key show"])
    _install, unit, laddr = blocks(*RELAY_PAGE)
    chain.use_signer(laddr, unit.splitlines())
    site.follow("kms-0", page[f"{CMKMS} cluster activate"] + " --yes")


def list_in_relay(site, names):
    """Edit the relay's list of replicas, and wait until the relay has reloaded it."""
    reloads = count_relay_reloads(site)
    entries = [re.sub(r"=.*#", "#", identity(site, name)) for name in names]
    config = site["validator"].path("/var/lib/cmkms-relay/config.toml")
    config.write_text(re.sub(r"(?ms)^replica = \[.*?\]", f"replica = {json.dumps(entries)}", config.read_text()))
    wait_until(lambda: count_relay_reloads(site) > reloads)


def count_relay_reloads(site):
    return site.follow("validator", "journalctl -u cmkms-relay").count("reloaded the list of replicas")


def replace_compromised_host(site, chain, archive, *, shares):
    page = Section("INCIDENTS.md", "Host compromised")
    site["kms-2"].destroy()
    list_in_relay(site, SURVIVORS)
    site.approve(page["cmkms cluster remove"].replace("ID", "kms-2"), SURVIVORS, concurrently=shares)
    chain.wait_for_vote()

    host = site.add("kms-2", "10.0.0.13")
    invite, join, add = blocks("OPERATING.md", "Setting up a new host")
    invitation = re.search(r"--join (cmkms\w+)", site.follow("kms-0", invite))[1]
    shutil.copy(archive, host.path("/root"))
    line = re.search(r"cmkms cluster add (\S+)", site.follow("kms-2", filled(join, {"INVITATION": invitation})))[1]
    site.approve(filled(add, {"LINE": line}).removeprefix("sudo -u cmkms "), SURVIVORS, concurrently=shares)
    site.host_variables("kms-2")["ansible_host"] = host.address
    site.follow("kms-0", f"sudo -u cmkms {page['cmkms cluster wait']}")
    if shares:
        site.follow("kms-0", f"sudo -u cmkms {page['cmkms shares renew'].replace('CHAIN', 'testnet-1')}")


def node_address(site):
    return re.search(r"tcp://\w+@[\d.:]+", site.cmkms("kms-0", "config", "show"))[0]


def fork(site, chain):
    page = Section("CHAINS.md", "Hard forks")
    add = with_one_node(page[f"{CMKMS} chain add"], node_address(site))
    for name in REPLICAS:
        site.follow(name, add)
    site.follow("kms-0", page[f"{CMKMS} cluster activate"] + " --yes")
    check_voting(site, chain)
    chain.fork("testnet-2")
    check_voting(site, chain)
    for name in REPLICAS:
        site.follow(name, page[f"{CMKMS} chain remove"] + " --yes")
    site.variables["cmkms_chain_id"] = "testnet-2"


@pytest.mark.parametrize("shares", [False, True], ids=["whole key", "shares"])
def test_validator_votes_after_a_cutover_a_compromise_and_a_fork(site, chain, archive, shares):
    site.variables.update(cmkms_shares=shares, cmkms_rpc=site.example_sentries)
    chain.start()
    site.play()
    (site.controller / site.variables["cmkms_key_file"]).unlink()
    cut_over(site, chain)
    check_voting(site, chain)
    replace_compromised_host(site, chain, archive, shares=shares)
    check_voting(site, chain)
    fork(site, chain)
    assert site.play().warnings == []
    check_voting(site, chain)
    site["kms-0"].destroy()  # Every vote now needs the new host.
    chain.wait_for_vote()


def install_relay(site, name, archive):
    """Install a relay on a new host with the options that a replica prints, and return the address to dial."""
    page = Section(*RELAY_PAGE)
    printed = re.search(r"--pub-key .*", site.follow("kms-0", page[f"{CMKMS} identity show"]))[0]
    install = re.sub(r"--pub-key .*", printed, page["sudo cmkms-*/install.sh"])
    install = filled(install, {"10.0.0.20": site[name].address})
    install = install.replace("cmkms-*/install.sh", site.unpack(name, archive))
    return re.search(r"tcp://\w+@[\d.:]+", site.follow(name, install))[0]


def edit_replicas(site, line, **addresses):
    for name in REPLICAS:
        site.set_validator_addr(name, with_addresses(line, **addresses))


def point_at_relay(site, name, page):
    _install, unit, laddr = blocks(*RELAY_PAGE)
    site.add_to_unit(name, unit)
    site.follow(name, Section(*RELAY_PAGE)["sudo systemctl daemon-reload"])
    site.set_laddr(name, laddr)
    site.follow(name, page["sudo systemctl restart"])


@pytest.mark.parametrize("shares", [False, True], ids=["whole key", "shares"])
def test_node_moves_without_missing_a_block_and_is_replaced_once_lost(site, sdk_chain, archive, shares, figure):
    page = Section("OPERATING.md", "Moving the node")
    both, only_new = (page[f'validator_addr = ["tcp://{first}'] for first in ("OLD_ID", "NEW_ID"))
    site.variables["cmkms_shares"] = shares
    deploy_and_sign(site, sdk_chain)
    sdk_chain.add_node(site.add("successor", "10.0.0.21"))
    first = sdk_chain.wait_for_vote()

    new = install_relay(site, "successor", archive)
    edit_replicas(site, both, OLD_ID=node_address(site), NEW_ID=new)
    point_at_relay(site, "successor", page)
    site.wait_for_status("kms-0", page["2 nodes are voting"])
    site.follow("validator", page["sudo systemctl disable"])
    edit_replicas(site, only_new, NEW_ID=new)
    check_voting(site, sdk_chain)
    last = sdk_chain.height()
    assert sdk_chain.missed(first, last) == []
    figure(f"0 of {last - first + 1} blocks missed during the move")

    sdk_chain.add_node(site.add("successor", "10.0.0.21"))  # This destroys the host and reuses its address.
    edit_replicas(site, only_new, NEW_ID=install_relay(site, "successor", archive))
    point_at_relay(site, "successor", page)
    site.wait_for_status("kms-0", "^CAN SIGN")
    check_voting(site, sdk_chain)
