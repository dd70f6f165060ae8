"""The environment of one drill: hosts, chains, nodes and the operator's record of the keys."""

import asyncio
import random
from base64 import b64encode
from functools import cached_property

from tests.process.drills.chain import Chain
from tests.process.drills.keys import AwsKms, Vault
from tests.process.drills.machine import Machine, Relay
from tests.process.drills.rpc import RpcNode
from tests.process.drills.terminal import Terminal, together
from tests.process.drills.validator import Validator
from tests.process.drills.workspace import Workspace


class Network:
    """A chain with its sentries, our node and the key that signs for it."""

    def __init__(self, site, chain_id):
        self.chain = Chain(chain_id)
        self.sentries = [RpcNode(self.chain, site.new_host()) for _ in range(2)]
        host = site.new_host()
        self.node = Validator(self.chain, host, site.note)
        self.node_rpc = RpcNode(self.chain, host, is_validator=True)
        self.key = None

    @property
    def id(self):
        return self.chain.id

    @property
    def rpc_flags(self):
        return [f"--rpc={sentry.url}" for sentry in self.sentries]

    async def serve_rpc(self):
        for endpoint in (*self.sentries, self.node_rpc):
            await endpoint.start()

    async def launch(self, key):
        """Start the chain with `key` in its genesis, then start our node."""
        self.key = key
        self.chain.reset(key.address, self.chain.height)
        self.chain.start()
        await self.node.start()

    async def close(self):
        self.chain.halt()
        for endpoint in (*self.sentries, self.node_rpc):
            endpoint.close()
        await self.node.stop()


class Site(Workspace):
    """The environment of one drill. New hosts run `program`, and `target` is the version under test."""

    def __init__(self, directory, layout, program, target):
        super().__init__(directory)
        self.layout = layout
        self.program = program
        self.target = target
        self.random = random.Random(0)
        self.terminal = Terminal(self)
        self.machines = []
        """The replicas in service."""
        self.pending = None
        self.discarded = None
        self.fork = None
        """The ID of a hard fork that is prepared, which a new host must add as well."""
        self.used_addresses = set()
        """The address of every key that has signed or that `key rotate` has offered."""
        self._services = []
        self.main = Network(self, "testnet-1")
        self.networks = [self.main]
        self.relay = Relay("relay", directory / "relay", self.new_host(), target)
        self.relay_key = None
        """The key in the relay's configuration. A rotation does not require changing it."""

    def new_machine(self, name, parent, host=None):
        """Return a host whose home will be created under `parent`. It is not in service yet."""
        self._services.append(Machine(name, parent / name, host or self.new_host(), self.program))
        return self._services[-1]

    @property
    def services(self):
        """Every host that the drill has used, plus the relay."""
        return [*self._services, self.relay]

    @cached_property
    def vault(self):
        return Vault()

    @cached_property
    def aws_kms(self):
        return AwsKms()

    def any_machine(self):
        return self.random.choice(self.machines)

    @property
    def chain_argument(self):
        """The first chain's ID as an argument list, or an empty list if it is the only chain."""
        return [self.main.id] if len(self.networks) > 1 else []

    @property
    def chain_option(self):
        return [f"--chain-id={chain_id}" for chain_id in self.chain_argument]

    @property
    def signer_address(self):
        """The `validator_addr` of the first chain."""
        return f"tcp://{self.relay.address}" if self.layout.relay else self.main.node.address

    async def restart_relay(self, machines):
        await self.relay.stop()
        self.relay_key = self.relay_key or self.main.key
        pub_key = b64encode(self.relay_key.public).decode()
        await self.relay.start(self.main.node.address, self.main.node_rpc.url, pub_key, machines)

    async def start_all(self, *flags):
        await together(machine.start(*flags) for machine in self.machines)

    async def stop_all(self):
        await together(machine.stop() for machine in self.machines)

    async def close(self):
        await asyncio.gather(self.relay.kill(), *(machine.power_off() for machine in self._services))
        for store in {"vault", "aws_kms"} & vars(self).keys():
            getattr(self, store).close()
        with self._reservation:
            await together(network.close() for network in self.networks)
