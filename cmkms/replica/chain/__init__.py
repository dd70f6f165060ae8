"""A replica's per-chain state: guards, signer and membership. `chain.py` assembles the parts."""
