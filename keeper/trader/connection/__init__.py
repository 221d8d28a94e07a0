"""Reach a network's chains for a trader: endpoints, feeds, wallets, waits and errors."""
