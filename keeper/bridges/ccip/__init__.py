"""Token transfers over Chainlink's CCIP bridge, with keepers as the verifier's committee."""
