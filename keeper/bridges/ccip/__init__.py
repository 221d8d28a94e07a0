"""CCIP token pools as lanes, with keepers as the verifier's committee."""
