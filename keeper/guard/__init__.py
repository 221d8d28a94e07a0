"""The guard: keeps somebody's borrowing position alive, with the least means that arrive in time.

    position, prices' past ─▶ volatility.py: how quickly health can fall
    own funds, lanes, order ─▶ Means      position.py: what a repayment does to health
                                  └───────────▶ decision.py: which of them, how much, or why none
    Choice ─▶ rescue on disk ─▶ transactions ─▶ followed until their end is final     service.py

Choosing is pure. What is begun is on disk first, so that a crash between any two steps leaves one
rescue and never two.
"""
