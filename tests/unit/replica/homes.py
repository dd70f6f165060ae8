"""Builders for the home of an activated cluster member that has lost its guard file but kept its marker."""

import hashlib
from dataclasses import dataclass
from pathlib import Path

from cmkms.config.home import Home
from cmkms.config.key_reference import KeyReference
from cmkms.config.model import ChainConfig, NodeConfig, OnOutage
from cmkms.core.guard.activation_marker import ExpectedGuard, render_expected_guard
from cmkms.core.guard.roster_id import NO_ROSTER, Member, key_hash, next_roster
from cmkms.keys.file import write_key_file
from cmkms.keys.identity import create_identity
from tests.support.votes import CHAIN, KEY
from tests.unit.replica.isolated_replica import IDS, IsolatedReplica, config_of


@dataclass(frozen=True, slots=True)
class ActivatedHome:
    """The home of node-0, with an activation marker but no guard file."""

    config: NodeConfig
    marker: ExpectedGuard

    @property
    def key_file(self):
        return Path(self.config.chains[0].key.name)

    def mark(self, marker):
        path = self.config.home.activation_marker(CHAIN)
        path.write_bytes(render_expected_guard(marker, CHAIN))
        path.chmod(0o600)

    def start(self, config=None):
        return IsolatedReplica(config or self.config)


def marker_of(identity, *, chain_id=CHAIN):
    members = tuple(
        Member(name, identity if name == IDS[0] else hashlib.sha256(name.encode()).digest(), name.encode().ljust(16))
        for name in IDS
    )
    roster_id = next_roster(chain_id, key_hash(KEY.type_name, KEY.pub_key), NO_ROSTER, members)
    return ExpectedGuard(roster_id, NO_ROSTER.hash, members)


def chain_config(home):
    state_file = home.priv_dir / "priv_validator_state.json"
    return ChainConfig(CHAIN, (), KeyReference("file", str(home.default_key_file)), state_file, OnOutage.HOLD)


def activated_home(folder):
    home = Home(folder)
    for part in (home.path, home.data_dir, home.priv_dir, home.activation_marker(CHAIN).parent):
        part.mkdir(mode=0o700, exist_ok=True)
        part.chmod(0o700)
    identity = create_identity(home.identity_file)
    write_key_file(home.default_key_file, KEY)
    config = config_of(home, chain_config(home))
    activated = ActivatedHome(config, marker_of(hashlib.sha256(identity.public_key).digest()))
    activated.mark(activated.marker)
    return activated
