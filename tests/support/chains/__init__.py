"""Chains with the network's contracts, and stand-ins for chains."""
