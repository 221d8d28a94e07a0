"""State sync: a new, restored, long absent or diverged keeper gets its chains' tables from peers.

Terms:
    checkpoint: a peer's newest final consensus block, with its certificate. Its header names an
        account root for each chain.
"""
