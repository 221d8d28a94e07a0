"""Run flows over the escrow and intents contracts, with the real rules."""
