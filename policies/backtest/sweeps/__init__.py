"""Search for a policy's most profitable settings."""
