"""Package `p2p.consensus`."""
