"""The ways to pay for the rescue of a loan: one module for each, behind `LoanSource` (port.py).

    reads ─▶ one RPC call ─▶ offers ─▶ planner ─▶ prepare ─▶ stored rescue ─▶ follow

| Module | Pays with |
|---|---|
| own_funds.py | the keeper's tokens on the loan's chain |
| own_bridge.py | the keeper's tokens on another chain |
| unwind_order.py | the loan's collateral, under an unwind order |
| protection_order.py | an owner's funds or collateral, under a protection order |
| bridge_order.py | an owner's funds on another chain, under a bridge order |

The first two share keeper_funds.py, and the last two signed_order.py. An exchange's sources are
its own requests, so its adapter lists and signs them (`MarginVenue`).
"""
