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
    "kms-server": "serves application secrets and never touches a consensus key; see tests/secrets",
    "kms-client": "fetches application secrets and never touches a consensus key; see tests/secrets",
}
"""Commands that drills do not cover. The name of a command group includes all of its subcommands."""
