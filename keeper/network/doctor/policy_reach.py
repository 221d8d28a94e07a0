"""`keeper doctor`: check that each live policy can use at least one of its lanes or venues."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from keeper.bridges.port import Bridge
from keeper.bridges.settings import bridges_of
from keeper.common.errors import ConfigError
from keeper.network.runners.deleverage import OWN_ACCOUNTS
from keeper.network.runners.hedging.reader import NO_VENUE
from keeper.network.runners.routing.inventory import own_lanes
from keeper.node.doctor.finding import Finding, failure, ok
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.settings.network import NetworkSpec
from policies.sandbox import discovery
from policies.sandbox.process import PolicyFault

SERVED_BY_ROUTING = ("filling", "protection")
"""The kinds of policy that spend the funds which a routing policy moves."""


def check_reach(
    settings: Config, spec: NetworkSpec, keys: Keys | None, status: Any
) -> Iterator[Finding]:
    """Yield a failure for each live policy that can never act. `status` is None without a node."""
    live = {kind for kind in settings.policies if settings.mode_of(kind) == "live"}
    if "routing" in live:
        yield _check_routing(settings, spec)
        if live.isdisjoint(SERVED_BY_ROUTING):
            yield failure(
                "routing",
                "the policy pays for transfers, but no live filling or protection policy uses them",
                'add filling = "filling" to [policies] and let it run live, or remove routing',
            )
    if "filling" in live and not any(chain.contract("Intents") for chain in spec.chains):
        text = "no chain of this network takes orders"
        yield failure("filling", text, "remove filling from [policies]")
    if "hedging" in live:
        yield from _check_hedging(spec, status)
    if "deleverage" in live and keys is not None:
        yield from _check_deleverage(settings, spec, keys)


def policy_settings(settings: Config, kind: str) -> dict[str, Any]:
    """Return a policy's settings with their defaults, or nothing if it does not load."""
    with suppress(LookupError, PolicyFault, OSError, ValueError):  # another check reports that
        name, values = settings.policies[kind], settings.settings_of(kind)
        policy = discovery.spec_of(name, values, home=settings.home)
        fields = discovery.fields_of(discovery.describe(policy.target, policy.root)["schema"])
        return {name: field.get("default") for name, field in fields.items()} | dict(policy.config)
    return {}


def _check_routing(settings: Config, spec: NetworkSpec) -> Finding:
    policy, obstacles, usable = policy_settings(settings, "routing"), [], []
    for name, section in settings.bridges.items():
        try:
            (bridge,) = bridges_of({name: section}, spec.id, str(settings.home / "keeper.toml"))
        except ConfigError as error:
            return failure("routing", error.what, error.remedy)
        if not own_lanes(spec, [bridge]):
            obstacles.append(f"{name} carries no token of this network")
        elif needs := _needed_settings(bridge, int(section.get("fee_ppm", 0)), policy, settings):
            obstacles.append(f"{name} needs {' and '.join(needs)}")
        else:
            usable.append(name)
    if usable:
        return ok("routing", "; ".join([f"the policy can use {', '.join(usable)}", *obstacles]))
    if not obstacles:
        return failure("routing", "the policy is live, but has no bridge", "keeper bridge add")
    return failure(
        "routing",
        f"the policy can use none of its bridges: {'; '.join(obstacles)}",
        "set that in keeper.toml if you accept it, or add another bridge; max_security = 3 trusts"
        " a bridge's signers with the funds in flight",
    )


def _needed_settings(
    bridge: Bridge, fee_ppm: int, policy: dict[str, Any], settings: Config
) -> list[str]:
    """Return the lowest value of each limit that rules a bridge out."""
    p95_ms, limits = bridge.timing.p95_ms, settings.routing
    least = {"max_security": bridge.security.value, "deadline_ms": p95_ms, "max_cost_ppm": fee_ppm}
    needs = [
        f"{name} = {value} in [policy.routing]"
        for name, value in least.items()
        if isinstance(policy.get(name), int) and policy[name] < value
    ]
    if limits.deadline_s * 1000 < p95_ms:
        needs.append(f"deadline_s = {p95_ms // 1000} in [routing]")
    if limits.cost_ppm <= fee_ppm:
        needs.append(f"a cost_ppm above {fee_ppm} in [routing]")
    return needs


def _check_hedging(spec: NetworkSpec, status: Any) -> Iterator[Finding]:
    hedging = status.get("hedging") if isinstance(status, dict) else None
    if not spec.contracts.takes_orders:
        text = "the venues of this network take no orders"
        yield failure("hedging", text, "remove hedging from [policies]")
    elif hedging and any(NO_VENUE in warning for warning in hedging.get("warnings", ())):
        remedy = "deposit into the keeper's own account, and set credit in [policy.hedging]"
        yield failure("hedging", f"the policy can use no venue: {NO_VENUE}", remedy)


def _check_deleverage(settings: Config, spec: NetworkSpec, keys: Keys) -> Iterator[Finding]:
    policy = policy_settings(settings, "deleverage")
    own = [spec.account(keys.address, index).hex() for index in range(OWN_ACCOUNTS)]
    named = {str(one).lower().removeprefix("0x") for one in policy.get("accounts") or ()}
    if "accounts" in policy and named.isdisjoint(own):
        yield failure(
            "deleverage",
            "`accounts` names none of this keeper's accounts, so the policy reduces nothing",
            f'set accounts = ["0x{own[0]}"] in [policy.deleverage]',
        )
