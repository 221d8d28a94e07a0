"""Rank the routes of a transfer: exclude the unacceptable ones, then minimize fees plus gas."""

from collections.abc import Sequence

import msgspec

from keeper.common.amounts import dollars
from keeper.common.bridge_class import BridgeClass
from keeper.common.errors import ConfigError

BEST, KEEPERS = "best", "keepers"


class RouteOption(msgspec.Struct, frozen=True):
    """One route that a plan has considered.

    Args:
        name: "keepers", or the name of a bridge's section. CCTP's ends in ":fast" or ":standard".
        origin: the chain that pays.
        trust: "canonical", "optimistic", "bonded" or "multisig".
        cost_uusd: the expected fees and gas; 0 if the route is unusable.
        seconds: the expected time until the tokens arrive.
        refundable: whether the tokens come back if they are not delivered.
        reason: why the route lost; empty if it was chosen.
    """

    name: str
    origin: int
    trust: str
    cost_uusd: int
    seconds: int
    refundable: bool
    reason: str = ""

    def __str__(self) -> str:
        facts = [dollars(self.cost_uusd), _duration(self.seconds)] if self.cost_uusd else []
        facts += [self.trust, "refundable" if self.refundable else "no refund"]
        return (
            f"{self.name} from chain {self.origin} ({', '.join(facts)}): {self.reason or 'chosen'}"
        )


def _duration(seconds: int) -> str:
    return f"{seconds} s" if seconds < 120 else f"{round(seconds / 60)} minutes"


def trust_class(name: str) -> BridgeClass:
    """Return a trust model by name. An empty name gives the weakest one.

    Raises:
        ConfigError: there is no such model.
    """
    try:
        return BridgeClass[name.strip().upper()] if name else max(BridgeClass)
    except KeyError:
        choices = ", ".join(BridgeClass.__members__).lower()
        raise ConfigError(
            f"{name!r:.80} is not a trust model", where="--trust", remedy=f"choose one of {choices}"
        ) from None


def exclusion(option: RouteOption, within_s: int, weakest: BridgeClass) -> str:
    """Return why a route is unacceptable, or an empty string."""
    if trust_class(option.trust) > weakest:
        return f"its trust model is weaker than {weakest.name.lower()}"
    if not option.reason and option.seconds > within_s:
        return f"it takes longer than {_duration(within_s)}"
    return option.reason


def rank(options: Sequence[RouteOption], within_s: int, weakest: BridgeClass) -> list[RouteOption]:
    """Return the routes, best first. Each has a reason, except for the first if it is acceptable.

    Of two routes with the same cost, the faster one wins.
    """
    reasons = {option: exclusion(option, within_s, weakest) for option in options}
    ranked = sorted(
        options, key=lambda option: (bool(reasons[option]), option.cost_uusd, option.seconds)
    )
    for option in ranked[1:]:
        extra = option.cost_uusd - ranked[0].cost_uusd
        is_close = extra < 10_000  # less than a cent
        verdict = "it is no cheaper" if is_close else f"it costs {dollars(extra)} more"
        reasons[option] = reasons[option] or verdict
    return [msgspec.structs.replace(option, reason=reasons[option]) for option in ranked]
