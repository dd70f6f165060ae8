"""The privval protocol between a CometBFT node and its remote signer: framing, messages and encryption, sans I/O."""
