"""Send every contract call that is due and open to anyone.

    venue.py     Perps.trigger, fill                 ─┐
    payouts.py   Escrow.pay, compensate               ├─▶ schedule.py ─▶ sender.py
    markets.py   Perps.settle                         │
    wind_down.py Perps.wind_down                      │
    upkeep.py    vaults, fees, the committee          ┘   whose turn?    simulate, send

A *due call* needs no seal, and completes a step that a user or the committee has begun. If members
left it unsent, the user could choose its time, which is a free option. The sources list
candidates. A simulation at the chain's head shows which of them are due.
"""
