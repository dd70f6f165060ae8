"""Membership changes: the Paxos-style protocol by which the members of a roster choose its successor."""
