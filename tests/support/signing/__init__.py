"""Threshold keys, their ceremonies, and other implementations of FROST."""
