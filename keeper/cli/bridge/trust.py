"""Ask the operator whether the routing policy may trust a bridge that `keeper bridge add` wrote."""

import sys

import typer

from keeper.bridges.port import Bridge
from keeper.settings.config import Config
from keeper.settings.editing import change_settings


def settle_trust(settings: Config, bridge: Bridge, *, may_ask: bool) -> int | None:
    """Return the `max_security` that the routing policy still lacks for a bridge, if any.

    At a terminal, the operator is asked, and the setting is written after a yes.
    """
    if "routing" not in settings.policies:
        return None
    from keeper.network.doctor.policy_reach import policy_settings  # only a network has routing

    needed = bridge.security.value
    allowed = policy_settings(settings, "routing").get("max_security")
    if not isinstance(allowed, int) or allowed >= needed:
        return None
    question = f"{_risk(settings, bridge)} May the routing policy use it?"
    if may_ask and sys.stdin.isatty() and typer.confirm(question):
        change_settings(settings.home, {"policy": {"routing": {"max_security": needed}}})
        return None
    return needed


def trust_advice(settings: Config, bridge: Bridge) -> str:
    """Return the decision that is left to the operator."""
    return (
        f"The routing policy does not use this bridge yet. {_risk(settings, bridge)} If you accept"
        f" that, set max_security = {bridge.security.value} in [policy.routing]."
    )


def _risk(settings: Config, bridge: Bridge) -> str:
    return (
        f"{bridge.name} is of the class {bridge.security.name.lower()}: those who secure it can"
        f" withhold the funds in flight, up to ${settings.routing.exposure_usd:,} (exposure_usd)."
    )
