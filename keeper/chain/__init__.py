"""Read chains through untrusted RPC endpoints: final blocks, quorum reads and proofs.

keeper/transactions sends transactions, and keeper/contracts/records interprets the contracts'
events.
"""
