"""A random search over sequences of the real commands. See README.md."""
