"""Morpho Blue: contract calls, untrusted markets, and the venue."""
