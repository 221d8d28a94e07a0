"""The gas and the test tokens that a devnet gives to a new address."""

FAUCET_TOKENS = 100_000
"""Whole tokens on each chain."""
FAUCET_WEI = 100 * 10**18
