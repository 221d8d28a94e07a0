"""Report what it costs an outsider to take a third of the committee's seats."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from keeper.contracts.records.bonds import BondStatus
from keeper.contracts.records.committee import Epoch, registered_committee, rule_set_of
from keeper.node.doctor.finding import Finding, ok, warning
from keeper.settings.network import RULE_SETS, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.seats import takeover_cost
from p2p.types import Member

Read = Callable[..., Awaitable[tuple[Any, ...]]]
"""Calls a view function on the hub: (address, contract name, function, arguments…) → results."""


async def _rule_set(
    spec: NetworkSpec, read: Read, epoch: int, members: Sequence[str]
) -> int | None:
    """Return the rule set that the current epoch's config commits to.

    The config also covers the members' peer ids, so the result is None if one has changed since.
    """
    if not members:
        return spec.rule_set
    hub = spec.chain(spec.hub)
    (config,) = await read(hub.contract("Committee"), "Committee", "config", epoch)
    seated = [
        Member(bytes.fromhex(at[2:]), (await read(hub.contract("Bonds"), "Bonds", "peer", at))[0])
        for at in members
    ]
    found = registered_committee(spec, Epoch(epoch, 0, config, ()), tuple(seated))
    return None if found is None else rule_set_of(spec, found)


async def seat_cost(spec: NetworkSpec, read: Read) -> list[Finding]:
    """Price a third of the seats by the members' current bonds, or else by the minimum bond.

    The rule set is the one in force, and the number of seats is that of the descriptor.
    """
    hub = spec.chain(spec.hub)
    committee, bonds = hub.contract("Committee"), hub.contract("Bonds")
    if committee is None or bonds is None or not spec.parameters:
        return []
    (epoch,) = await read(committee, "Committee", "current")
    (members,) = await read(committee, "Committee", "members", epoch)
    stakes = [(await read(bonds, "Bonds", "stake", member))[0] for member in members]
    amounts = [amount for amount, *_, status in stakes if BondStatus(status).stays]
    min_bond = (await read(bonds, "Bonds", "parameters"))[0]
    seats = max(Parameters.decode(spec.parameters).rotation.seats, spec.committee_size)
    members_have = f"the {len(amounts)} members have {sum(amounts) / 10**18:g}"
    if not amounts:
        amounts = [min_bond] * spec.committee_size
        members_have = (
            f"no committee with bonded members is registered, so this assumes {len(amounts)}"
            f" with the minimum of {min_bond / 10**18:g}"
        )
    in_force = await _rule_set(spec, read, epoch, members)
    rule_set = in_force or spec.rule_set
    cost = takeover_cost(amounts, seats, min_bond, rule_set)
    text = (
        f"a third of the seats costs an outsider {cost / 10**18:g} in bonds under rule set"
        f" {rule_set}; {members_have} (in the hub's native token)"
    )
    if in_force is None and rule_set < RULE_SETS[-1]:
        text += (
            "; a later rule set may be in force, which the members' current peer ids do not show"
        )
    newest = takeover_cost(amounts, seats, min_bond, RULE_SETS[-1])
    if newest <= cost:
        return [ok("seats", text)]
    remedy = (
        f"under rule set {RULE_SETS[-1]} it costs {newest / 10**18:g}: unless `keeper parameters"
        f" show` has a date for that set, run `keeper parameters announce {RULE_SETS[-1]}`"
    )
    return [warning("seats", text, remedy)]
