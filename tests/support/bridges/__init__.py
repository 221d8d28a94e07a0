"""Bridges' contracts on local chains, their relayers, and routes over them."""
