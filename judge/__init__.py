"""A black-box test harness for remote signers: simulated node, recorder, double-sign oracle and latency statistics.

The package implements the validator's side of the privval protocol. It shares no code with the signer: the codec,
SecretConnection and sign-bytes are independent implementations, so a bug on one side is not masked by the same bug on
the other. It must never sign anything or make a decision on a signer's behalf. It only sends requests, records the
replies and checks them.
"""

__all__: list[str] = []
