"""Seeded simulations of a cluster with one Byzantine replica."""
