"""A simulated RPC provider between keepers and local chains, with latency, limits and faults.

`profiles/` has one file per chain or provider plan, and `provider.py` applies it.
"""
