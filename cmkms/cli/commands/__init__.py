"""Implementations of the CLI commands, with one module or package per command group."""
