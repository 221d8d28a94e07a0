"""Seeded lives of a borrower under a running keeper. `scripts/bench lives` runs them."""
