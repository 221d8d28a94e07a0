"""The clearing rules: credits, releases, transfers, vetoes and circuit breakers.

They derive decisions, which the contracts execute.
"""
