"""Threshold signing with FROST key shares, including DKG and resharing. No host holds the whole key."""
