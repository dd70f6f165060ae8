"""The signing path, from a node's request through the guard quorum to the response."""
