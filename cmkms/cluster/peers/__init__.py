"""Connections between replicas: mutual TLS (mTLS) 1.3, with one message per frame."""
