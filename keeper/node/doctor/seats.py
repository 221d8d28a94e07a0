"""Report what it costs an outsider to take a third of the committee's seats."""

from collections.abc import Awaitable, Callable
from typing import Any

from keeper.contracts.records.bonds import BondStatus
from keeper.node.doctor.finding import Finding, fine, odd
from keeper.settings.network import RULE_SETS, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.seats import takeover_cost

Read = Callable[..., Awaitable[tuple[Any, ...]]]
"""Calls a view function on the hub: (address, contract name, function, arguments…) → results."""


async def seat_cost(spec: NetworkSpec, read: Read) -> list[Finding]:
    """Price a third of the seats by the members' current bonds, or else by the minimum bond.

    The number of seats and the rule set are those of the descriptor.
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
            f"there are no bonded members yet, so this assumes {len(amounts)} with the minimum"
            f" of {min_bond / 10**18:g}"
        )
    cost = takeover_cost(amounts, seats, min_bond, spec.rule_set)
    text = (
        f"a third of the seats costs an outsider {cost / 10**18:g} in bonds under rule set"
        f" {spec.rule_set}; {members_have}"
    )
    newest = takeover_cost(amounts, seats, min_bond, RULE_SETS[-1])
    if newest <= cost:
        return [fine("seats", text)]
    remedy = (
        f"under rule set {RULE_SETS[-1]} it costs {newest / 10**18:g}: if `keeper status` does not"
        f" show that set yet, run `keeper parameters announce {RULE_SETS[-1]}`"
    )
    return [odd("seats", text, remedy)]
