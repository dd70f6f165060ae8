"""A replica's state for one key: guards, signer and membership. `open_key.py` assembles the parts."""
