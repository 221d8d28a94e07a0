"""Custody on Bitcoin-family chains: UTXOs at taproot addresses under the committee's key.

Start with `vault.py` for the addresses, and `ledger.py` for how they enter the consensus state.
"""
