"""The measured gas of the network's contracts, for estimates that cannot be simulated.

A plan prices steps that depend on earlier ones, and `keeper network costs` has no chain. Both use
these figures. A test compares them with the table in docs/reference/gas.md.
"""

MEASURED = {
    "Intents.fill": (88_819, 273_659),
    "Intents.open": (253_781, 1_054_061),
    "Perps.apply_credit": (84_184, 173_716),
    "Perps.order to grow: two markets held": (142_224, 232_144),
    "Perps.request_credit": (55_449, 144_569),
    "Snapshots.ensure_votes, n = 64": (365_888, 448_308),
    "Vault.request_withdraw": (71_044, 240_984),
    "Vault.transfer": (95_429, 199_461),
}
"""Operation → its gas under Osaka and under Amsterdam."""
APPROVAL = "Perps.request_credit"
"""Stands for a token approval, which also writes one new storage slot and one log."""


def amsterdam_increase(*operations: str) -> int:
    """Return how much more gas some operations use under Amsterdam than under Osaka."""
    return sum(MEASURED[name][1] - MEASURED[name][0] for name in operations)
