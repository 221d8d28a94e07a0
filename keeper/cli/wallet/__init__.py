"""`keeper wallet`: the balances, withdrawals and keys of the keeper's own accounts."""
