"""Coordination between a replica and its peers: status, signatures, rollback detection and leader placement."""
