"""Shared utilities: TCP, HTTP, systemd integration, process hardening, timers and binary encoding."""
