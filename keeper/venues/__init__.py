"""Adapters for third-party markets, one package per protocol.

The project's own contracts are in keeper/contracts. The loop that runs a policy on a venue is in
keeper/policy_runtime/venue.
"""
