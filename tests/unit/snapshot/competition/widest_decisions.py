"""The widest decision that each rule can derive."""

Holds = tuple[tuple[bytes, int], ...]

CHAINS = 16
"""Bounds the committee changes, one per chain. No network has nearly this many chains."""

WIDE, NARROW, WORD = 2**128 - 1, 2**64 - 1, bytes(32)
HELD = ((WORD, 2**63),)
WIDEST: dict[str, tuple[str, tuple[int | bytes | tuple[bytes, ...], ...], Holds]] = {
    "breakers": ("BreakerChange", (WORD, 5, 5, NARROW, NARROW), ()),
    "transfer": ("Transfer", (WORD, WORD, bytes(20), WIDE, NARROW, NARROW), HELD * 2),
    "payout": ("Transfer", (WORD, WORD, bytes(20), WIDE, NARROW, NARROW), HELD * 2),
    "release": ("Release", (WORD, bytes(20), WIDE, bytes(20), NARROW, NARROW), HELD),
    "credit": ("Credit", (WORD, WIDE, NARROW, NARROW), HELD),
    "award": (
        "Award",
        (
            *(WORD, WORD, bytes(20), WORD, WIDE, WIDE, (bytes(20),) * 4),
            *(NARROW, NARROW, NARROW, NARROW, WIDE),
        ),
        (),
    ),
    "flow": ("FlowOutcome", (WORD, 2), ()),
    "intent": ("StandbyClaim", (WORD, bytes(20), WIDE, WIDE), ()),
    "committee": ("CommitteeChange", (NARROW, 2**256 - 1, WORD, WORD, NARROW), ()),
    "stay": ("Stay", (NARROW, bytes(20), WORD, 1, NARROW, 0), ()),
    "stop": ("Stop", (WORD, WORD, bytes(20), WIDE, NARROW, NARROW), ()),
}
"""Each rule's largest decision in bytes."""
