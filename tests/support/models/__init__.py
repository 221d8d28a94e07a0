"""Models of the contracts, on which the real rules derive their views."""
