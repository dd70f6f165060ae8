"""Simulations in which all operators and hosts are honest, but guards may lose votes through restores."""
