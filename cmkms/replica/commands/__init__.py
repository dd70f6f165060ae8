"""Handlers for the control requests that operators send to a running replica."""
