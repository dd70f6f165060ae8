"""An in-memory cluster of key servers that share the master key and poll each other, as they do over HTTP."""

from cmkms.secrets.server.link import Link
from cmkms.secrets.server.master_key import KEY_NAME, MasterKey
from tests.support.sharing_cluster import BEAT, SharingCluster


class Operators(SharingCluster):
    """Key servers that use Ed25519 for speed.

    `listed` is the common server list, and `lists` overrides it per server.
    """

    chain = KEY_NAME

    def __init__(self, folder, ids, *, listed=None, renew=60, seed=0, override=0, lists=(), recovery=b"", make_at=0):
        super().__init__(folder, ids, renew=renew, seed=seed)
        self.listed = listed or ids
        self.lists = dict(lists)
        self.override = override
        self.links = {}
        self.recovery = recovery
        self.make_at = make_at

    def run(self, seconds, each=lambda: None):
        for _ in range(round(seconds / BEAT)):
            self.now += BEAT
            for server, master in list(self.live.items()):
                master.tick(dict.fromkeys(self.lists.get(server, self.listed)), self.renew)
                callers = {
                    other for (here, other), link in self.links.items() if here == server and link.awaits_our_poll
                }
                for other in sorted((master.others | callers) & {*self.homes}):
                    if server in self.live and self._ask(server, other):
                        each()

    def kill(self, *servers):
        for server in servers:
            self.live.pop(server, None)

    def _open(self, server, store, ports):
        self.links = {ends: link for ends, link in self.links.items() if ends[0] != server}
        master = MasterKey(
            server,
            dict.fromkeys(self.listed),
            store,
            ports,
            self.renew,
            make_at=self.make_at,
            threshold_override=self.override,
        )
        master.recovery_key = self.recovery
        return master

    def _ask(self, one, other):
        """Have `one` poll `other`, and return True if it received any messages."""
        link = self._link_between(one, other)
        if other not in self.live or {one, other} in self.cut or self.random.random() < 0.001:
            link.reset()
            return False
        answer = self._link_between(other, one).answer(link.ask(1, one, other))
        link.receive(answer)
        return bool(answer.messages)

    def _link_between(self, one, other):
        if (one, other) not in self.links:
            master = self.live[one]
            self.links[one, other] = Link(
                lambda: master.peer_up(other),
                lambda: master.peer_down(other),
                lambda data: master.received(other, data),
            )
        return self.links[one, other]

    def _send(self, sender, to, data):
        self._link_between(sender, to).send(data)

    def _link(self, one, other):
        pass

    def _unlink(self, one, other):
        pass
