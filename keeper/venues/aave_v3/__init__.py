"""Aave v3 and its forks: contract calls, the position book, and the venue."""
