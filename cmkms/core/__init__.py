"""The safety core: all the code that prevents double-signing. It imports nothing from the rest of cmkms."""
