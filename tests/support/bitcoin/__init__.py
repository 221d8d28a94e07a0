"""A Bitcoin-family chain, its daemon and its vault."""
