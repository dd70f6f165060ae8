"""State-changing commands that the drills treat specially."""

OUT_OF_SCOPE = {
    "start": "runs the replicas of every drill",
    "cluster init": "creates the cluster of every drill that does not start standalone",
    "relay": "runs the relay of the `relay` procedure and starting point",
    "cluster retry-activation": "precedes every starting point; see tests/process/faults/cluster",
    "identity forget": "only matters before activation, since `cluster add` pins fingerprints afterwards",
    "kms-server dev": "serves one developer's own machine; see tests/process/secrets",
}
"""Commands that drills do not cover, with reasons. Every other one must be declared by a procedure."""

DRASTIC = frozenset(
    {
        "cluster activate",
        "cluster add",
        "cluster remove",
        "cluster renew-guard",
        "cluster reset-watermark",
        "guard replace",
    }
)
"""Commands that a drill does not run merely because `cmkms status` advises them, since that would hide a bug."""
