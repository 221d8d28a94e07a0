"""A client of Hyperliquid: markets, margin accounts, signatures and the rate limit."""
