"""The libp2p transport: host, gossip, direct streams and their resource limits."""
