"""Build the status of chains and peers from a running replica. `cmkms.monitoring` evaluates and shows it."""
