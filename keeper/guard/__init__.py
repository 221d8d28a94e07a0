"""The guard keeps borrowing positions from being liquidated.

    venue (port.py) ─▶ accounts, funding sources, reserves ─▶ planner.py ─▶ rescues (store.py)
                                        │                         │              │
                                        └──▶ protection.py ◀──────┘    venue executes them

A rescue is one action of the guard, such as a repayment, a transfer or a sale of collateral.
A funding source is one way to pay for it, and a reserve is a balance of the keeper that sources
draw on (not an Aave reserve).

`planner.py`, `protection.py`, `trigger.py` and `history.py` do no I/O and do not depend on chains.
`service.py` runs them against any `GuardedVenue`. `lending.py` implements that interface for
lending markets on EVM chains, with one module per protocol in `adapters/`. A rescue is stored
before any part of it is sent, so a crash never duplicates it.
"""
