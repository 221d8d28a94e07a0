"""A stand-in for Hyperliquid on loopback, written from the venue's documentation.

It has no order book, funding or partial liquidation. It shows that a client follows the documented
protocol, and not how the real venue behaves.
"""
