"""Follow a validator from its local key to a cluster and back, by pasting the guide's blocks.

Only the placeholders are filled in, from what earlier commands printed. After each procedure, the blocks must have the
validator's votes, and every replica's status must agree with the chain.
"""

import json
import re
import shutil

import pytest

from tests.chain.manual import Section, blocks, filled, with_settings
from tests.deploy.ansible.chain import HOME, KEY, SECONDS, STATE
from tests.deploy.ansible.site import REPLICAS
from tests.deploy.ansible.terminal import Terminal
from tests.support.binaries import COMETBFT_0_38
from tests.support.timeouts import wait_until

pytestmark = [
    pytest.mark.realnode,
    pytest.mark.proof,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(not shutil.which("sudo"), reason="needs sudo"),
]
PROGRAMS = (COMETBFT_0_38,)

NODE_CONFIG = f"{HOME}/config/config.toml"
FIRST_CONFIG = ".cmkms/config.toml"
TOLERATES_ONE = "CAN SIGN, and 1 more replica can fail"
TWO_NODES = "2 nodes are voting"

either_power = pytest.mark.parametrize("is_needed", [False, True], ids=["a quarter of the power", "always needed"])


def edit(terminal, name, lines):
    file = terminal.path(name)
    file.write_text(with_settings(file.read_text(), lines))


class Journey:
    """The operator's terminals, and one method for each procedure. Each returns the number of blocks that it cost."""

    def __init__(self, site, chain, archive, validator):
        self.site = site
        self.chain = chain
        self.archive = archive
        self.validator = validator
        self.members = {"validator": validator}
        self.nodes = [validator]
        self.counted = chain.wait_for_vote()

    def count_missed(self):
        """Wait for a vote, and return the number of blocks without one since the last count."""
        first = self.counted
        self.counted = self.chain.wait_for_vote()
        return len(self.chain.missed(first, self.counted))

    def on_replica(self, name):
        """Return a replica's terminal, and the command that runs cmkms there."""
        return self.members[name], "cmkms" if name == "validator" else "sudo -u cmkms cmkms"

    def check_status(self, pattern):
        """Wait until each replica's status matches, and check the vote that it claims against the chain."""
        for name in self.members:
            status = self.wait_for_status(name, pattern)
            height = int(re.search(r"block (\d+) has this validator's precommit", status)[1])
            wait_until(lambda height=height: self.chain.height() >= height, SECONDS, "the block is final")
            assert self.chain.has_voted(height), status

    def wait_for_status(self, name, pattern):
        terminal, cmkms = self.on_replica(name)
        seen = []

        def matches():
            seen.append(terminal.run(f"{cmkms} status", check=False))
            return re.search(pattern, seen[-1])

        wait_until(matches, SECONDS, f"the status on {name} matches {pattern}", lambda: seen[-1])
        return seen[-1]

    def bring_archive(self, terminal):
        """Copy the archive into a directory without any other, as the guide asks."""
        terminal.run("rm -rf cmkms-*")
        terminal.receive(self.archive)

    def take_over(self):
        """Return the missed blocks, how many the command reported, and how many passed while the node restarted."""
        install, init, _start, activate, service = blocks("QUICKSTART.md", "Taking over")
        validator = self.validator
        validator.run(f"cd cmkms\n{install}")
        validator.run(init)
        validator.run(service)
        assert not validator.run("cmkms status", check=False).startswith("CAN SIGN")
        assert self.count_missed() == 0

        activation = validator.start(activate, answer="y\n")
        edit(validator, NODE_CONFIG, activation.expect(r'priv_validator_laddr = ".+"')[0])
        activation.expect("restart the node")
        stopped_at = self.chain.height() + 1
        validator.run("sudo systemctl restart cometbft")
        restart = self.chain.wait_for_sync(validator.server) - stopped_at
        reported = int(re.search(r"Missed blocks: (\d+)", activation.finish())[1])
        missed = self.count_missed()
        self.check_status("^CAN SIGN")
        return missed, reported, restart

    def join(self, name, block, invited):
        """Set up the host `name` with the invitation in the output `invited`, and return the line that it prints."""
        host = self.members[name] = Terminal(self.site[name], "admin")
        self.bring_archive(host)
        output = host.run(filled(block, {"INVITATION": re.search(r"--join (cmkms\w+)", invited)[1]}))
        line = re.search(r"cmkms cluster add (\S+)", output)[1]
        assert line in host.run("sudo -u cmkms cmkms status", check=False)
        return line

    def grow(self, *, with_sentries):
        """Return the blocks that the switch to the relay has cost, and those that the admission has."""
        sentries, invite, join, admit = blocks("QUICKSTART.md", "Growing to three replicas")
        validator = self.validator
        if with_sentries:
            edit(validator, FIRST_CONFIG, sentries)
        inviting = validator.start(invite)
        validator.run(inviting.expect(r"sudo \S+/install.sh --relay .*\n")[0])
        invited = inviting.finish()
        switching = self.count_missed()
        lines = {f"LINE_{number}": self.join(f"kms-{number}", join, invited) for number in (1, 2)}
        assert "allow-height" not in validator.run(filled(admit, lines), answer="y\n")
        missed = self.count_missed()
        if not with_sentries:
            self.edit_replicas(sentries)
        self.check_status(f"(?s)^{TOLERATES_ONE}.*precommit\\n")
        return switching, missed

    def edit_replicas(self, lines):
        for name, terminal in self.members.items():
            edit(terminal, FIRST_CONFIG if name == "validator" else "/var/lib/cmkms/config.toml", lines)

    def set_up_new_host(self, name):
        invite, join, add = blocks("OPERATING.md", "Setting up a new host")
        member = self.members["kms-1"]
        line = self.join(name, join, member.run(invite))
        assert "relay" not in member.run(filled(add, {"LINE": line}), answer="y\n")
        return self.count_missed()

    def take_key_off(self, *, adds_host_last):
        remove, stop = blocks("QUICKSTART.md", "Taking the key off the node's host")
        validator = self.validator
        missed = 0 if adds_host_last else self.set_up_new_host("kms-0")
        validator.run(f"{remove} --backed-up", answer="y\n")  # Without a terminal, the command does not ask.
        secret = json.loads(self.chain.key)["priv_key"]["value"]
        assert validator.run(f"sudo grep -rlF {secret} /var/lib/ || true") == ""
        validator.run(stop)
        del self.members["validator"]
        missed += self.count_missed()
        if adds_host_last:
            self.check_status(f"^(?!{TOLERATES_ONE})CAN SIGN")
            missed += self.set_up_new_host("kms-0")
        self.check_status(f"(?s)^{TOLERATES_ONE}.*precommit\\n")
        assert "replicas connected: 3 of 3" in validator.run("cmkms status")
        return missed

    def add_second_node(self):
        relay, unit, laddr = blocks("INSTALL.md", "Installing the relay")
        both, _only_new = blocks("OPERATING.md", "Moving the node")
        member = self.members["kms-1"]
        second = Terminal(self.site.add("validator-2", "10.0.0.21"), "cometbft")
        self.nodes.append(second)
        self.chain.add_node(second.server)
        self.bring_archive(second)
        second.run(f"tar -xf {self.archive.name}")
        options = re.search(r"--pub-key .*", member.run("sudo -u cmkms cmkms identity show"))[0]
        installed = second.run(re.sub(r"--pub-key .*", options, filled(relay, {"10.0.0.20": "10.0.0.21"})))
        outputs = {"OLD_ID": member.run("sudo -u cmkms cmkms config show"), "NEW_ID": installed}
        self.edit_replicas(filled(both, {name: re.search(r"tcp://(\w+)@", text)[1] for name, text in outputs.items()}))
        edit(second, NODE_CONFIG, laddr)
        self.site.add_to_unit("validator-2", unit)
        second.run("sudo systemctl daemon-reload && sudo systemctl restart cometbft")
        self.check_status(f"(?s)^{TOLERATES_ONE}.*{TWO_NODES}")
        return self.count_missed()

    def upgrade(self, archive):
        replica, _checkout, relay = blocks("OPERATING.md", "Upgrading")
        check, _stop, _start = blocks("OPERATING.md", "Stopping one of two nodes")
        self.archive = archive
        for host in self.members.values():
            self.bring_archive(host)
            host.run(replica)
        for node in self.nodes:
            self.members["kms-1"].run(filled(check, {"10.0.0.20": node.server.address}))
            self.bring_archive(node)
            node.run(relay)
        self.check_status(f"(?s)^{TOLERATES_ONE}.*{TWO_NODES}")
        return self.count_missed()

    def running_programs(self):
        """Return the command line of every replica and relay, which names the directory of its release."""
        services = [(terminal, "cmkms") for terminal in self.members.values()]
        services += [(node, "cmkms-relay") for node in self.nodes]
        pids = [(terminal, self.site.pid(terminal.server.name, unit)) for terminal, unit in services]
        return [terminal.path(f"/proc/{pid}/cmdline").read_text() for terminal, pid in pids]

    def lose_replica(self):
        self.members.pop("kms-2").server.destroy()
        self.check_status(f"^(?!{TOLERATES_ONE})CAN SIGN")
        return self.count_missed()

    def replace_replica(self):
        self.site.add("kms-2", "10.0.0.12")
        missed = self.set_up_new_host("kms-2")
        self.check_status(f"(?s)^{TOLERATES_ONE}.*{TWO_NODES}")
        return missed

    def stop_each_node(self):
        check, stop, start = blocks("OPERATING.md", "Stopping one of two nodes")
        missed = 0
        for node in self.nodes:
            self.members["kms-2"].run(filled(check, {"10.0.0.20": node.server.address}))
            node.run(stop)
            missed += self.count_missed()
            self.check_status(f"(?s)^CAN SIGN(?!.*{TWO_NODES})")
            node.run(start)
        self.check_status(f"(?s)^{TOLERATES_ONE}.*{TWO_NODES}")
        return missed + self.count_missed()

    def go_back(self):
        [export] = blocks("QUICKSTART.md", "Going back")
        command = self.validator.start(export)
        command.expect("stop")
        self.validator.run("sudo systemctl stop cometbft")
        command.finish()
        self.validator.run("sudo systemctl start cometbft")
        missed = self.count_missed()
        for name in self.members:
            self.wait_for_status(name, "^CANNOT SIGN")
        return missed

    def go_back_from_other_hosts(self):
        stop, export, install, erase = blocks("QUICKSTART.md", "Going back from other hosts")
        validator, second = self.nodes
        member = self.members["kms-0"]
        validator.path("priv_validator_key.json").write_text(self.chain.key)
        validator.run("sudo chown cometbft: priv_validator_key.json")
        second.run("sudo systemctl disable --now cometbft")
        validator.run(stop)
        member.run(export)
        validator.receive(member.path("priv_validator_state.json"))
        validator.run(install)
        missed = self.count_missed()
        for name, host in self.members.items():
            self.wait_for_status(name, "^CANNOT SIGN")
            host.run(erase)
            assert host.run("sudo find /var/lib/cmkms -type f") == ""
        return missed + self.count_missed()


def taken_over(site, chain, archive, operator, *, is_needed):
    """Return the journey of a validator that has just been taken over, and the blocks that this has cost."""
    journey = Journey(site, chain, archive, operator)
    missed, reported, restart = journey.take_over()
    assert missed == reported <= (0 if is_needed else 3 + restart)
    return journey, {"taking over": missed}


@either_power
def test_guide_takes_a_validator_to_other_hosts_and_back(
    site, chain, archive, newer_archive, is_needed, figure, request
):
    if is_needed:
        chain.depend_on_validator()
    journey, costs = taken_over(site, chain, archive, request.getfixturevalue("operator"), is_needed=is_needed)
    per_change = 0 if is_needed else 3

    costs["the relay"], costs["growing"] = journey.grow(with_sentries=True)
    assert costs["the relay"] <= (0 if is_needed else 2)
    assert costs["growing"] <= per_change
    costs["taking the key off"] = journey.take_key_off(adds_host_last=is_needed)
    assert costs["taking the key off"] <= per_change

    assert journey.add_second_node() == 0
    programs = journey.running_programs()
    assert journey.upgrade(newer_archive) == 0
    assert not set(programs) & set(journey.running_programs())
    assert journey.lose_replica() == 0
    costs["replacing a replica"] = journey.replace_replica()
    assert costs["replacing a replica"] <= per_change
    assert journey.stop_each_node() == 0

    costs["going back"] = journey.go_back_from_other_hosts()
    figure(", ".join(f"{name}: {count} missed blocks" for name, count in costs.items()))


def test_cluster_grows_without_a_sentry_and_goes_back_beside_the_node(site, chain, archive, operator, figure):
    journey, costs = taken_over(site, chain, archive, operator, is_needed=False)

    costs["the relay"], costs["growing"] = journey.grow(with_sentries=False)
    assert costs["the relay"] <= 2
    assert costs["growing"] <= 3

    costs["going back"] = journey.go_back()
    figure(", ".join(f"{name}: {count} missed blocks" for name, count in costs.items()))


def add_second_chain(validator):
    """Start a chain with a single validator beside the first node, and return a function that waits for its blocks."""
    validator.run("cometbft init --home second && mv second/config/priv_validator_key.json second.json")
    validator.run("""sed -i 's/"chain_id": ".*"/"chain_id": "testnet-2"/' second/config/genesis.json""")
    signer = "tcp://127.0.0.1:26759"
    validator.run(f"cmkms chain add testnet-2 --key second.json --validator-addr {signer} --rpc http://127.0.0.1:26757")
    validator.run("cmkms cluster activate testnet-2 --never-signed --yes")
    ports = f"--p2p.laddr=tcp://127.0.0.1:26756 --rpc.laddr=tcp://127.0.0.1:26757 --priv_validator_laddr={signer}"
    node = f"/usr/local/bin/cometbft node --home $PWD/second --proxy_app=kvstore {ports}"
    validator.run(f"sudo systemd-run --unit=second --uid=cometbft --property=Restart=always {node}")

    def committed():
        return validator.run("sudo journalctl --unit=second").count("committed state")

    def wait_for_blocks():
        last = committed() + 3
        wait_until(lambda: committed() >= last, SECONDS, "the second chain advances")

    return wait_for_blocks


def test_two_chains_on_one_host_each_get_a_relay_service(site, chain, archive, operator):
    journey, _ = taken_over(site, chain, archive, operator, is_needed=False)
    wait_for_second_chain = add_second_chain(operator)
    wait_for_second_chain()
    _sentries, invite, join, admit = blocks("QUICKSTART.md", "Growing to three replicas")

    inviting = operator.start(invite)
    for port in (9440, 9441):
        operator.run(inviting.expect(rf"sudo \S+/install.sh --relay .*--listen 10.0.0.20:{port} .*\n")[0])
    invited = inviting.finish()
    lines = {f"LINE_{number}": journey.join(f"kms-{number}", join, invited) for number in (1, 2)}
    operator.run(filled(admit, lines), answer="y\n")
    operator.run("sudo systemctl stop cmkms")
    wait_for_second_chain()
    journey.count_missed()  # Start counting anew, because other tests bound what growing costs.
    assert "replicas connected: 2 of 3" in operator.run("cmkms status --home /var/lib/cmkms-relay-9441")

    services = ("cmkms-relay", "cmkms-relay-9441")
    before = {site.pid("validator", service) for service in services}
    operator.run("sudo /opt/cmkms/install.sh --relay")
    assert before.isdisjoint(site.pid("validator", service) for service in services)
    wait_for_second_chain()
    assert journey.count_missed() == 0

    operator.run("sudo systemctl disable --now cmkms-relay && sudo /opt/cmkms/install.sh --relay")
    states = operator.run(f"sudo systemctl is-active {' '.join(services)}", check=False)
    assert states.split() == ["inactive", "active"]
    assert "cmkms-relay-PORT" in operator.run("sudo /opt/cmkms/install.sh --relay cometbft --home /etc", check=False)


@either_power
def test_installed_cluster_takes_over_and_gives_the_key_back(site, chain, is_needed):
    if is_needed:
        chain.depend_on_validator()
    chain.start()
    site.play()
    replica = Terminal(site["kms-0"], "admin")
    validator = Terminal(site["validator"], "cometbft")
    before = chain.wait_for_vote()

    _relay, unit, laddr = blocks("INSTALL.md", "Installing the relay")
    keep_state, activate, status = blocks("MIGRATING.md", "Cut over")
    replica.path("priv_validator_state.json").write_text(chain.use_signer(laddr, unit.splitlines()))
    replica.run(keep_state)
    if is_needed:
        activate += " " + Section("MIGRATING.md", "Cut over")["--from /"]
    replica.run(activate, answer="y\n")
    between = chain.wait_for_vote()
    assert replica.run(status).startswith(TOLERATES_ONE)
    assert not is_needed or chain.missed(before, between) == []

    export, _remove_chain = blocks("MIGRATING.md", "Migrating back")
    validator.run("sudo systemctl stop cometbft")
    replica.run(filled(export, {"tmkms": "cometbft"}))
    validator.run("sudo systemctl disable --now cmkms-relay")
    for name in REPLICAS:
        site[name].run("systemctl", "disable", "--now", "cmkms")
    validator.path(STATE).write_text(replica.path("testnet-1-consensus.json").read_text())
    validator.path(KEY).write_text(chain.key)
    edit(validator, NODE_CONFIG, Section("MIGRATING.md", "Migrating back")["priv_validator_laddr"])
    validator.run("sudo systemctl start cometbft")
    after = chain.wait_for_vote()
    assert not is_needed or chain.missed(between, after) == []
