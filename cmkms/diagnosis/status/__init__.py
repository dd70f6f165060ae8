"""Observe a running replica, and record its state and problems in the status snapshot."""
