"""FROST threshold signatures: distributed key generation, resharing and robust signing."""
