"""Deposit into a vault, withdraw from it with or without keepers, and open cross-chain orders."""
