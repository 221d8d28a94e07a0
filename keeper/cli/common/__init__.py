"""Output, wallet and on-chain helpers that several commands share."""
