"""The core: everything that prevents a double signature. It imports nothing else of cmkms."""
