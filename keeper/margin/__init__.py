"""Margin, risk and circuit breaker levels, computed with integers from agreed data.

    legs ─▶ positions ─▶ batch, at the marks ─▶ book ─▶ tree ─▶ proof
                                                 └──▶ adl, stress, breaker

A leg is one balance, debt or position of an account.
The marks are the agreed prices, funding and state ages of one consensus time step (tick).
ADL is auto-deleveraging. The rules that act on these results are in keeper/snapshot.

Terms:
    book: the legs and margins of all accounts, as columns.
    reference engine: the margin model in Python's integers (engine.py).
    requirement: the margin that an account must keep, after offsets between venues.
    reading: one input of a circuit breaker.
    trip: one tripped breaker. The board is the set of all trips.
    scope: the subject of a trip, such as a chain, a market or a bridge class.
    bridge class: a bridge's trust model.
    key: a leg's (kind, chain, venue, market). Its rate holds the constants that value it.
    cascade: the further price move that liquidations cause.
    guards: the limits within which an engine's 64-bit arithmetic is exact.
"""
