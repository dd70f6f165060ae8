"""The operator procedures in OPERATING.md, KEYS.md and MIGRATING.md. Importing the package registers them."""

from tests.drills.procedures import chains, custody, maintenance, membership, migration, rotation, shares

__all__ = ["chains", "custody", "maintenance", "membership", "migration", "rotation", "shares"]
