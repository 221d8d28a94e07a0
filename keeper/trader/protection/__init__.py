"""Watch an account from the trader's computer, and act before keepers liquidate it."""
