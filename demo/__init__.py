"""`make demo`: a live demonstration of failover and double-sign protection. It is not part of the package."""

__all__: list[str] = []
