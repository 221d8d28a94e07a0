"""Transactions that a node sends for the network: decisions, awards, reports, bridge messages.

Work on the keeper's own account is in keeper/policy_runtime.
"""
