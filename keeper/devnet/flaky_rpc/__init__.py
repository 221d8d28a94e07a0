"""A provider between keepers and local chains: late, limited, and now and then wrong.

`profiles/` has a file for each kind of chain; `provider.py` behaves as it says.
"""
