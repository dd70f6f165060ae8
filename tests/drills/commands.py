"""Commands that are exempt from drills, with reasons. Every other command must be declared by a procedure."""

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

OUT_OF_SCOPE = {
    "start": "runs the replicas of every drill",
    "cluster init": "creates the cluster of every drill that does not start standalone",
    "relay": "runs the relay of the `relay` procedure and starting point",
    "cluster retry-activation": "repairs a failed activation, before any starting point; see tests/faults/cluster",
    "identity forget": "only matters before activation, since `cluster add` pins fingerprints afterwards",
    "kms-server dev": "serves one developer's own machine; see tests/secrets",
}
"""Commands that drills do not cover."""
