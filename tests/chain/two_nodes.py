"""Routine work and faults for a validator with two nodes, each behind its own relay."""

import signal
from typing import NamedTuple

from tests.chain.networks import AT_THE_USUAL_PACE
from tests.chain.node import Node, Transport
from tests.chain.routine_work import CHAIN, SECONDS, Validator
from tests.support.binaries import COMETBFT_0_38, COMETBFT_0_40
from tests.support.ports import free_port
from tests.support.relay_process import Relay
from tests.support.tcp_proxy import TcpProxy
from tests.support.timeouts import wait_until

_ROTATION = 4
"""The number of blocks in which each validator, including ours, has one turn to propose."""


class NodeHost(NamedTuple):
    node: Node
    relay: Relay

    def send_signal(self, number):
        self.node.send_signal(number)
        self.relay.process.send_signal(number)


class TwoNodes(Validator):
    """A `Validator` whose second node is voting too. That node reaches its peers through proxies."""

    def __init__(self, directory, make_node, ended, **how):
        self.hosts = []
        super().__init__(directory, make_node, ended, **how)
        self._proxies = {peer: TcpProxy(peer.p2p) for peer in self._nodes[1:]}
        for proxy in self._proxies.values():
            ended.callback(proxy.close)
        self.hosts.append(NodeHost(self.node, self._relay))
        self._add_host()
        self.wait_until_voting()

    # -------------------------------------------------------------------------------------------- each node in its turn

    def restart_each(self, _turn):
        for host in self.hosts:
            self._restart(host.node)
            self.wait_for_nodes()

    def upgrade_each(self, _turn):
        """Install a newer CometBFT, and restart the relay too."""
        for node, relay in self.hosts:
            node.stop()
            relay.stop()
            node.install(COMETBFT_0_40)
            relay.start()
            self._wait_for_blocks(_ROTATION)
            node.start()
            self.wait_for_nodes()

    def move_each(self, _turn):
        for host in tuple(self.hosts):
            host.node.stop()
            host.relay.stop()
            self.hosts.remove(host)
            self._add_host()

    def lose_each(self, _turn):
        """Freeze the node and its relay, which closes no connection, and replace their host later."""
        for host in tuple(self.hosts):
            host.send_signal(signal.SIGSTOP)
            self._wait_for_blocks(2 * _ROTATION)
            self.hosts.remove(host)
            self._add_host()

    # --------------------------------------------------------------------------------------------- a faulty second node

    def second_lags(self, _turn):
        """Delay what it hears by less than a block, and then by more."""
        for seconds in (0.5, 2.0, 0.0):
            for proxy in self._proxies.values():
                proxy.from_target = seconds
            self._wait_for_blocks(_ROTATION + 1)

    def second_is_isolated(self, _turn):
        """Cut it off just before our turn to propose, so that it obtains a proposal that no peer receives."""
        second = self.hosts[1].node
        self._restart(second, timeout_commit="700ms")
        self.wait_for_nodes()
        last = self.sentry.height()
        ours = next(height for height in range(last, 0, -1) if self._proposer(height) == self.address)
        turn = ours + 2 * _ROTATION
        second.wait_for_height(turn - 1, SECONDS)
        for proxy in self._proxies.values():
            proxy.close()
        self._wait_for_blocks(2 * _ROTATION)
        assert self._proposer(turn) != self.address, "the isolated node did not take our turn"

    def second_votes_nil_early(self, _turn):
        """Let it wait neither for a proposal nor for the last prevote."""
        second = self.hosts[1].node
        self._restart(second, timeout_propose="1ms", timeout_prevote="1ms", timeout_commit="800ms")
        # The status does not count such a node as voting, so wait only until it has rejoined the chain.
        second.wait_for_height(self.sentry.height() + _ROTATION, SECONDS)
        self._wait_for_blocks(5 * _ROTATION)

    # ---------------------------------------------------------------------------------------------------------- helpers

    @property
    def _relays(self):
        return [host.relay for host in self.hosts] or super()._relays

    def _restart(self, node, **consensus):
        node.stop()
        node.set_consensus(consensus)
        node.start()

    def _add_host(self):
        node = self._make_node(
            COMETBFT_0_38, f"ours-{free_port()}", transport=Transport.UNIX, chain_id=CHAIN, consensus=AT_THE_USUAL_PACE
        )
        node.join(self.sentry.genesis(), self._proxies, address_of=lambda peer: self._proxies[peer].address)
        relay = self._make_relay(node)
        self._start_relay(relay)
        self.hosts.append(NodeHost(node, relay))
        self._list_nodes(*(host.relay.address for host in self.hosts))
        node.start()
        self.wait_for_nodes()

    def wait_for_nodes(self):
        """Wait for the line in the status that tells an operator to continue."""
        wait_until(lambda: "so one node can fail" in self.status(), SECONDS, "both nodes are voting", self.status)

    def _wait_for_blocks(self, count):
        self.sentry.wait_for_height(self.sentry.height() + count, SECONDS)

    def _proposer(self, height):
        return self.sentry.ask("header", height=height)["header"]["proposer_address"]
