"""The `cmkms cluster` commands: creation, activation, membership changes and leadership transfer."""
