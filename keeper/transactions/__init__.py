"""Execute each transaction exactly once, and track its outcome.

The callers decide which transactions to send.
"""
