"""Index our contracts' events at each final block, and build a keeper's observation from them.

keeper/contracts/records interprets the records.
"""
