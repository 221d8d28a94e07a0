"""What a node sends for everybody: sealed decisions, awards, reports, bridge messages.

What it does on its own account is in keeper/policy_runtime.
"""
