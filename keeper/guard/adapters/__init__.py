"""Adapters that connect the guard to a protocol, one module per protocol."""
