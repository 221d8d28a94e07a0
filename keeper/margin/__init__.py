"""Margin, risk and circuit breaker levels, computed with integers from agreed data.

    legs ─▶ marks ─▶ engine | batch ─▶ AccountMargin ─▶ tree ─▶ proof
                                            └──▶ liquidation, adl, stress, breaker

A leg is one balance, debt or position of an account.
The marks are the agreed prices, funding and state ages of one consensus time step (tick).
ADL is auto-deleveraging. The rules that act on these results are in keeper/snapshot.
"""
