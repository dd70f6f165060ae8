"""Joining: how `cmkms cluster add` gives an invited host its settings and keys.

This is a conversation between a command and a host that is not a replica yet. A running replica takes no part in it,
so no peer's message can make it send a key or accept settings. Start at `protocol.py`.
"""
