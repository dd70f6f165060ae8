"""Cluster coordination: Raft leader election and replication (pysyncobj), the leader lease and peer connections.

Double-sign protection does not depend on anything in this package choosing the right leader.
"""
