"""The relay: a keyless signer on the node's own host that forwards the node's requests to the replicas for failover.

A node has a single signer connection and waits 5 s for a response, so it misses blocks if that replica's host loses
power. The relay fails only together with the node, and tries the other replicas after 10 ms.
"""
