"""The keys, guards and membership in a home directory, for the running replica and for offline commands alike."""
