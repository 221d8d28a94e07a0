"""The guard keeps borrowing positions from being liquidated.

    venue (port.py) ─▶ accounts, funding sources, reserves ─▶ planner/ ───▶ rescues (store.py)
                                        │                         │              │
                                        └──▶ protection.py ◀──────┘    venue executes them

The guard acts below a health factor, the trigger, and restores a higher one, the target. A rescue
is one of its actions: a repayment, a bridge transfer, or an unwind, which sells the position's own
collateral under an order that the owner signed. A draft is a rescue that has no transactions yet.
A funding source is one way to pay for a rescue, a route is a source that uses a bridge, and a
reserve is a balance of the keeper that sources draw on (not an Aave reserve). A reading is the
result of one poll of a venue. A rescue's phase is APPLIED or REVERTED until its block is final, and
then DONE or FAILED. Values are µUSD, and ratios are ppm.

`planner/`, `protection.py` and `history.py` do no I/O and do not depend on chains.
`venue_loop.py` runs them against any `GuardedVenue`, and `service.py` assembles the loops. `loans/`
implements that interface for lending markets on EVM chains, with one module per funding source in
`sources/`, and `margin/` for exchanges. Each exchange has a module in `adapters/`. A rescue is
stored before any part of it is sent, so a crash never duplicates it.

Terms:
    trigger: the health factor below which the guard acts.
    target: the health factor that a rescue restores.
    unwind: a sale of a loan's own collateral, or a reduction of a position.
    unwind order: the owner's signed permission for an unwind.
    helper: the contract that makes that sale.
    sandbox: a contract, one per sender, that runs a route's calls without the helper's allowances.
    floor: the owner's own minimum for the trigger.
    in doubt: said of a stop loss that may be for another loan; see `loans/stop_loss.py`.
    hedge order: an unwind order that may also sell beyond the debt, to keep a hedge matched.
"""
