"""Observability: status, health checks, logging, Prometheus metrics and event history.

Nothing in this package may delay or prevent a signature.
"""
