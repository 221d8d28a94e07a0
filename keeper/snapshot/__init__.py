"""The replicated state that all keepers agree on, and the rules that change it.

This package uses no I/O, clock, randomness or local settings, so every keeper derives the same
bytes. The field `Snapshot.book` holds this agreed state.
"""
