"""The key server: its share of the master key, its HTTP API and its links to the other key servers."""
