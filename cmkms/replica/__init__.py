"""A cmkms replica, which ties together the guards, the quorum, the leader lease and the peer connections.

The replica logic reaches the clocks, the event loop and the network through `ports.py`, which `daemon/` implements.
Guard writes use a port too, but other files in the home directory, such as a state file, are accessed directly.
`control/` has its own socket, and the blocking code in `home/` and `rotation/files.py` calls key stores and RPC itself.
"""
