"""Learn what the keepers say about an account, and how they judge it."""
