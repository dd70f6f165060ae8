"""A recovery key for clusters whose key is in shares."""

from nacl.public import PrivateKey

RECOVERY_KEY = PrivateKey(b"r" * 32)
RECOVERY = RECOVERY_KEY.public_key.encode().hex()


def set_recovery_key(homes):
    """Add the `recovery` setting to homes that have no `[shares]` table. It takes effect when a replica starts."""
    for home in homes:
        with (home / "config.toml").open("a") as config:
            config.write(f'\n[shares]\nrecovery = "{RECOVERY}"\n')
