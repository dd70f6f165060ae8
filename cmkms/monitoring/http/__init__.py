"""The read-only HTTP interface: health checks, JSON status, Prometheus metrics and the status page."""
