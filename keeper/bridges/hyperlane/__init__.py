"""Hyperlane warp routes as lanes, with keepers as validators."""
