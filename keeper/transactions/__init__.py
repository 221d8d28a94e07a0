"""Execute each transaction exactly once, and track its outcome.

The callers decide which transactions to send. In this package an intent is a request for one
transaction, and a task is an intent that is being executed.
"""
