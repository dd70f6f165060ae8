"""Simulations of a validator with two nodes, one of which is faulty."""
