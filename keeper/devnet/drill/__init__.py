"""A drill (`keeper policy drill`) tests a policy by liquidating every account on local forks.

Nothing is sent to the original chains.
"""
