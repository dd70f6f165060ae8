"""The read-only HTTP server behind the health checks, metrics and status pages."""
