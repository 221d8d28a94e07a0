"""Margin, risk and circuit breaker levels, computed with integers from agreed data.

    legs ─▶ marks ─▶ engine | fast ─▶ AccountMargin ─▶ tree ─▶ proof
                                           └──▶ liquidation, adl, stress, breaker

The rules that act on these results are in keeper/snapshot.
"""
