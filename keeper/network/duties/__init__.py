"""Duties: the transactions that a node sends for the network.

They carry decisions, awards, reports and bridge messages.

Work on the keeper's own account is in keeper/node/policy_runtime.
"""
