"""The guard with its chains, its orders and its owners."""
