"""Cluster membership: activating a key's first guards, and electing the next roster in a membership change.

`activation.py` and `change.py` implement one replica's side of each protocol. The safety rules are in
`core/membership/`.
"""
