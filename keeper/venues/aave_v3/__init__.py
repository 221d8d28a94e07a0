"""Liquidate on Aave v3 and its forks: contract calls, tracking of borrowers, and the adapter."""
