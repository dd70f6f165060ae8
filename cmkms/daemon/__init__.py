"""The signer daemon: wiring, startup, config reload and graceful shutdown."""
