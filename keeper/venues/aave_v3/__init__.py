"""Aave v3: its calls, and what a policy sees of it.

The loop that runs a policy on it is in keeper/policy_runtime.
"""
