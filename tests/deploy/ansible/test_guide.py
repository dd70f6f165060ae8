"""Follow a validator from its local key to a cluster and back, by pasting the guide's blocks.

Only the placeholders are filled in, from what earlier commands printed. After each procedure, the blocks must have the
validator's votes, and every replica's status must agree with the chain.
"""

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


def name_of(archive):
    return archive.name.removesuffix(".tar.gz")


def fingerprint(output, replica):
    return re.search(rf"{replica}=\S+#(\w+)", output)[1]


def edit(terminal, name, lines):
    file = terminal.path(name)
    file.write_text(with_settings(file.read_text(), lines))


class Journey:
    """The operator's terminals, and one method for each procedure. Each returns the number of blocks that it cost."""

    def __init__(self, site, chain, archive):
        self.site = site
        self.chain = chain
        self.archive = archive
        self.validator = Terminal(site["validator"], "cometbft")
        self.hosts = {name: Terminal(site[name], "admin") for name in ("kms-1", "kms-2")}
        self.nodes = [self.validator]
        self.relay_ids = []
        chain.start()
        self.validator.run(f"ln -s {HOME} .gaia")
        self.counted = chain.wait_for_vote()

    def count_missed(self):
        """Wait for a vote, and return the number of blocks without one since the last count."""
        first = self.counted
        self.counted = self.chain.wait_for_vote()
        return len(self.chain.missed(first, self.counted))

    def on_replica(self, name):
        """Return a replica's terminal, and the command that runs cmkms there."""
        return (self.hosts[name], "sudo -u cmkms cmkms") if name in self.hosts else (self.validator, "cmkms")

    def check_status(self, pattern, replicas=("validator", "kms-1", "kms-2")):
        """Wait until each replica's status matches, and check the vote that it claims against the chain."""
        for name in replicas:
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

    def install_checkout(self, directory, script):
        """Run `script` in a stand-in for a checkout, because the real `make demo` would download the dependencies."""
        validator = self.validator
        validator.receive(self.archive)
        validator.run(f"mkdir {directory} && tar -C {directory} -xf {self.archive.name}")
        validator.path(f"{directory}/Makefile").write_text(f"demo:\n\t{name_of(self.archive)}/install.sh .venv\n")
        validator.run(f"cd {directory}\n{script}")
        validator.profile = f". {directory}/.venv/bin/activate"

    def take_over(self):
        """Return the missed blocks, how many the command reported, and how many passed while the node restarted."""
        install, init, _start, activate, unit, enable = blocks("QUICKSTART.md", "Taking over")
        validator = self.validator
        self.install_checkout("cmkms", install)
        validator.run(init)
        validator.path("/etc/systemd/system/cmkms.service").write_text(f"{unit}\n")
        validator.run(enable)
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
        self.check_status("^CAN SIGN", ["validator"])
        return missed, reported, restart

    def grow(self):
        set_up, relay, settings, admit, sentries = blocks("QUICKSTART.md", "Growing to three replicas")
        validator = self.validator
        release = {"cmkms-0.1.0": name_of(self.archive)}
        pins = {}
        for number, (name, host) in enumerate(self.hosts.items(), start=1):
            host.receive(self.archive)
            host.receive(validator.path(".cmkms/priv/priv_validator_key.json"))
            output = host.run(filled(set_up, release | {"kms-1": name, "10.0.0.11": host.server.address}))
            pins[f"FINGERPRINT_{number}"] = fingerprint(output, name)
        first = fingerprint(validator.run("cmkms identity show"), "validator")
        key = re.search(r'(?m)^pub_key .*"value": "(.+)"', validator.run("cmkms key show"))[1]
        self.note_relay(validator.run(filled(relay, release | pins | {"FINGERPRINT_0": first, "KEY": key})))
        edit(validator, FIRST_CONFIG, settings)
        assert self.count_missed() == 0
        assert "allow-height" not in validator.run(filled(admit, pins), answer="y\n")
        self.edit_replicas(sentries)
        missed = self.count_missed()
        self.check_status(f"(?s)^{TOLERATES_ONE}.*precommit\\n")
        return missed

    def note_relay(self, output):
        self.relay_ids.append(re.search(r"tcp://(\w+)@", output)[1])

    def edit_replicas(self, lines):
        edit(self.validator, FIRST_CONFIG, lines)
        for host in self.hosts.values():
            edit(host, "/var/lib/cmkms/config.toml", lines)

    def add_second_node(self):
        relay, both, laddr, unit, _only_new = blocks("OPERATING.md", "Moving the node")
        second = Terminal(self.site.add("validator-2", "10.0.0.21"), "cometbft")
        self.nodes.append(second)
        self.chain.add_node(second.server)
        second.receive(self.archive)
        second.run(f"tar -xf {self.archive.name}")
        options = re.search(r"--pub-key .*", self.hosts["kms-1"].run("sudo -u cmkms cmkms identity show"))[0]
        relay = re.sub(r"--pub-key .*", options, filled(relay, {"cmkms-0.1.0": name_of(self.archive)}))
        self.note_relay(second.run(relay))
        self.edit_replicas(filled(both, dict(zip(("OLD_ID", "NEW_ID"), self.relay_ids, strict=True))))
        edit(second, NODE_CONFIG, laddr)
        self.site.add_to_unit("validator-2", unit)
        second.run("sudo systemctl daemon-reload && sudo systemctl restart cometbft")
        self.check_status(f"(?s)^{TOLERATES_ONE}.*{TWO_NODES}")
        return self.count_missed()

    def upgrade(self, archive):
        replica, checkout, relay = blocks("OPERATING.md", "Upgrading")
        check, _stop, _start = blocks("OPERATING.md", "Stopping one of two nodes")
        release = {"cmkms-0.1.1": name_of(archive)}
        self.archive = archive
        for host in self.hosts.values():
            host.receive(archive)
            host.run(filled(replica, release))
        self.install_checkout("cmkms-new", checkout)
        for node in self.nodes:
            self.hosts["kms-1"].run(filled(check, {"10.0.0.20": node.server.address}))
            node.receive(archive)
            node.run(filled(relay, release))
        self.check_status(f"(?s)^{TOLERATES_ONE}.*{TWO_NODES}")
        return self.count_missed()

    def running_programs(self):
        """Return the command line of every replica and relay, which names the directory of its release."""
        services = [(terminal, "cmkms") for terminal in (self.validator, *self.hosts.values())]
        services += [(node, "cmkms-relay") for node in self.nodes]
        pids = [(terminal, self.site.pid(terminal.server.name, unit)) for terminal, unit in services]
        return [terminal.path(f"/proc/{pid}/cmdline").read_text() for terminal, pid in pids]

    def lose_replica(self):
        self.site["kms-2"].destroy()
        self.check_status(f"^(?!{TOLERATES_ONE})CAN SIGN", ["validator", "kms-1"])
        return self.count_missed()

    def replace_replica(self):
        install, init, add, relay, wait = blocks("OPERATING.md", "Setting up a new host")
        member = self.hosts["kms-1"]
        host = self.hosts["kms-2"] = Terminal(self.site.add("kms-2", "10.0.0.12"), "admin")
        host.receive(self.archive)
        host.receive(member.path("/var/lib/cmkms/priv/priv_validator_key.json"))
        host.run(filled(install, {"cmkms-0.1.0": name_of(self.archive)}))
        ids = re.findall(r"tcp://(\w+)@", member.run("sudo -u cmkms cmkms config show"))
        values = dict(zip(("RELAY_ID", "RELAY_2_ID"), ids, strict=True)) | {"kms-0": "kms-1", "10.0.0.10": "10.0.0.11"}
        pin = {"FINGERPRINT": fingerprint(host.run(filled(init, values)), "kms-2")}
        member.run(filled(add, pin), answer="y\n")
        for node in self.nodes:
            node.run(filled(relay, pin))
        host.run(wait)
        self.check_status(f"(?s)^{TOLERATES_ONE}.*{TWO_NODES}")
        return self.count_missed()

    def stop_each_node(self):
        check, stop, start = blocks("OPERATING.md", "Stopping one of two nodes")
        missed = 0
        for node in self.nodes:
            self.hosts["kms-2"].run(filled(check, {"10.0.0.20": node.server.address}))
            node.run(stop)
            missed += self.count_missed()
            self.check_status(f"(?s)^CAN SIGN(?!.*{TWO_NODES})")
            node.run(start)
        self.check_status(f"(?s)^{TOLERATES_ONE}.*{TWO_NODES}")
        return missed + self.count_missed()

    def go_back(self):
        [export] = blocks("QUICKSTART.md", "Going back")
        validator, second = self.nodes
        command = validator.start(export)
        command.expect("stop")
        second.run("sudo systemctl disable --now cometbft")
        validator.run("sudo systemctl stop cometbft")
        command.finish()
        validator.run("sudo systemctl start cometbft")
        missed = self.count_missed()
        for name in ("validator", *self.hosts):
            self.wait_for_status(name, "^CANNOT SIGN")
        return missed


@either_power
def test_guide_takes_a_validator_to_a_cluster_and_back(site, chain, archive, newer_archive, is_needed, figure):
    if is_needed:
        chain.depend_on_validator()
    journey = Journey(site, chain, archive)

    missed, reported, restart = journey.take_over()
    assert missed == reported <= (0 if is_needed else 3 + restart)
    costs = {"taking over": missed, "growing": journey.grow()}
    assert costs["growing"] <= (0 if is_needed else 3)

    assert journey.add_second_node() == 0
    programs = journey.running_programs()
    assert journey.upgrade(newer_archive) == 0
    assert not set(programs) & set(journey.running_programs())
    assert journey.lose_replica() == 0
    costs["replacing a replica"] = journey.replace_replica()
    assert costs["replacing a replica"] <= (0 if is_needed else 3)
    assert journey.stop_each_node() == 0

    costs["going back"] = journey.go_back()
    figure(", ".join(f"{name}: {count} missed blocks" for name, count in costs.items()))


@either_power
def test_installed_cluster_takes_over_and_gives_the_key_back(site, chain, is_needed):
    if is_needed:
        chain.depend_on_validator()
    chain.start()
    site.play()
    replica = Terminal(site["kms-0"], "admin")
    validator = Terminal(site["validator"], "cometbft")
    before = chain.wait_for_vote()

    unit, laddr, keep_state, activate, status = blocks("INSTALL.md", "Cut over")
    replica.path("priv_validator_state.json").write_text(chain.use_signer(laddr, unit.splitlines()))
    replica.run(keep_state)
    if is_needed:
        activate += " " + Section("INSTALL.md", "Cut over")["--from"]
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
