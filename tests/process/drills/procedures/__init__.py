"""The operator procedures in the manual. Importing the package registers them."""

from tests.process.drills.procedures import (
    chains,
    custody,
    incidents,
    maintenance,
    membership,
    migration,
    rotation,
    shares,
)

__all__ = ["chains", "custody", "incidents", "maintenance", "membership", "migration", "rotation", "shares"]
