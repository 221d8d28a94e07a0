"""The simple routing rule that the built-in policy must match or beat."""

import msgspec

from policies.api import Act, Decision, Kind, Manifest, MarketView, PlanStep, Wide


class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The rule has no settings."""


class EvenSplit:
    """Refills a chain over the fastest lane when it has under a quarter of both ends' funds."""

    manifest = Manifest(kind=Kind.ROUTING, config=Config)

    def __init__(self, config: Config) -> None:
        pass

    def decide(self, view: MarketView, state: bytes) -> tuple[list[Decision], bytes]:
        lane = min(view.bridges, key=lambda lane: lane.p95_ms)
        funds = {row.chain: row for row in view.inventory}
        source, target = funds[lane.origin], funds[lane.destination]
        expected = target.available + target.in_flight
        half = (source.available + expected) // 2
        if 2 * expected >= half:
            return [], state
        amount = Wide(min(half - expected, lane.capacity))
        numbers = (("amount", amount), ("destination", Wide(lane.destination)))
        step = PlanStep("move", lane.origin, "bridge", lane.bridge, numbers)
        return [Act(b"split", 0, amount, 60_000, "even split", 0, (step,))], state
