"""Seeded lives of a keeper that fills orders and routes its funds, at Ethereum's finality.

world.py    two chains, CCTP, the users' orders, a rival and one whole member
plan.py     what a seed chooses: the set-up, the orders and the faults
life.py     carries a plan out, and then lets the operator follow the status's advice
checker.py  compares the chains with the keeper's status and ledger

Call `tests.support.faults.clock.install()` before importing any of them.
"""
