"""Backtest a keeper's routing and filling policies on orders, against rival fillers.

    orders, home.py ─▶ world.py ─▶ flow.py (a file) ─▶ simulator.py ─▶ results.py

The simulator takes its times from rounds.py, its money from funds.py, and its winners from
auctions.py. runs.py runs one flow for `backtest`, and weeks of orders for `compare` and `sweep`.

Terms:
    flow: the orders of one backtest, with the gas, the keeper's limits and its bridges' terms.
    round: one call of the routing policy. A node has one every five seconds.
"""
