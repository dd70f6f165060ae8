"""Private key handling for keys in files, secret stores and devices.

No part of a private key may appear in output, logs, pickles or errors, and a key file must never be overwritten.
"""
