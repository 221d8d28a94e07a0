"""Token transfers over Chainlink's CCIP bridge, with keepers as the signers of its messages."""
