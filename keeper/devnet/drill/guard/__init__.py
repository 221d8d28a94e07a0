"""Rehearse the rescue of an owner's loans on local forks of the owner's chains.

    the user's endpoints ◀─ state reads ─ gateway ◀─ anvil ◀─ the keeper, in a temporary home
                                                       ▲
                                  lower prices, crash fees, stand-ins for the bridges' services

A fork has the real chain's ID, so a signature that is valid there would be valid on the real chain.
These rules keep every effect inside the rehearsal:

- No key of the owner or of the keeper signs anything. The fork impersonates both (`fork.py`).
- The fork reaches the user's endpoints only through a gateway that reads state (`gateway.py`).
- The temporary home gets only listed settings, none of which names a service (`home.py`).
"""
