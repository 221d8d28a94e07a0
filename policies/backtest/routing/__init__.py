"""Backtest a routing policy together with a filling policy, on one keeper's funds.

    orders ─▶ flow.py (a file) ─▶ simulator.py with funds.py ─▶ results.py

runs.py runs one flow for `backtest`, and many for `compare`.

Terms:
    flow: the orders of one backtest, with the keeper's limits and its bridge's terms.
    round: one call of the routing policy. A node has one every five seconds.
"""
