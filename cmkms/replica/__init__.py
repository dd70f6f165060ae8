"""A cmkms replica, which ties together the guards, the quorum, the leader lease and the peer connections.

The replica logic uses no sockets and no event loop. It reaches the outside world through `ports.py`, which `daemon/`
implements.
"""
