"""Peers of the transport: simulated and hostile ones, and those of other implementations."""
