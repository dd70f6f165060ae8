"""The commands that change no state. The drills use this list, so the module must not import cmkms."""

READ_ONLY = {
    "chain list": "lists the chains of a running replica",
    "cluster history": "prints past memberships",
    "cluster wait": "polls the status",
    "config check": "validates config.toml",
    "config show": "prints the effective settings",
    "doctor": "diagnoses a machine",
    "explain": "searches the manual",
    "guard show": "prints the watermark",
    "guard verify": "checks the guard file",
    "history": "prints past events",
    "identity show": "prints the fingerprint",
    "key check": "reads each key",
    "key show": "prints public keys",
    "kms-client decrypt": "decrypts an application's data",
    "kms-client get-pubkey": "prints the master public key",
    "kms-client history": "prints past publications",
    "kms-client run": "starts a program with its secrets",
    "kms-client watch": "polls the secrets",
    "kms-server check": "validates kms.toml",
    "kms-server doctor": "diagnoses the key servers",
    "kms-server status": "prints the key servers' status",
    "kms-server wait": "polls the key servers' status",
    "shares show": "prints who holds a share",
    "state show": "prints the last signed height",
    "status": "prints the status",
    "version": "prints the version",
}


def is_read_only(words):
    """Return True if the arguments that follow `cmkms` name a read-only command."""
    return not READ_ONLY.keys().isdisjoint({words[0], " ".join(words[:2])})
