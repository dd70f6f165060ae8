"""Observability: the status format, and the recorders behind the log, the metrics and the event history.

Nothing in this package may delay or prevent a signature.
"""
