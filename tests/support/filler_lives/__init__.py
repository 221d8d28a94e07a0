"""Seeded lives of a keeper that fills orders and routes its funds, at Ethereum's finality.

world.py    two chains, CCTP, the users' orders, a rival and one whole member
plan.py     what a seed chooses: the set-up, the orders and the faults
life.py     carries a plan out, and then lets the operator follow the status's advice
checker.py  compares the chains with the keeper's status and ledger

Call `tests.support.faults.clock.install()` before importing any of them.

A filler's life runs one whole member that fills orders and routes over CCTP at Ethereum's finality.
Its seed varies the policy, the limits, the orders, a rival, early fills, the bridge's faults, gas
and restarts. It fails if a chain lacks funds for ten minutes without a transfer or a true cause in
the status, if an alert is false, or if the ledger differs from the wallets.
"""
