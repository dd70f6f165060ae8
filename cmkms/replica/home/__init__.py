"""Access to the keys, guards and membership in a home directory, for both the daemon and offline commands."""
