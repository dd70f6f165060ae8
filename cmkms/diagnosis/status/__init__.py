"""Collect chain and peer status from a running replica. `cmkms.monitoring` evaluates and displays it."""
