"""Guard loans in the lending markets of EVM chains.

    directory.py ─▶ lending.py, one for each chain ─▶ guard.sources ─▶ execution.py

`lending.py` implements `GuardedVenue` with the readers of `keeper/venues/loans`. `quotes.py`
refreshes what all chains share. `execution.py` sends rescues, and `transfers.py` follows those that
cross a bridge.
"""
