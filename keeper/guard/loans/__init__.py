"""Guard loans in the lending markets of EVM chains.

    directory.py ─▶ lending.py, one for each chain ─▶ guard.sources ─▶ execution.py

`lending.py` implements `GuardedVenue`, and `protocols.py` lists the lending protocols that it can
read. `balances.py` and `quotes.py` refresh what all chains share. `execution.py` sends rescues, and
`transfers.py` follows those that cross a bridge.
"""
