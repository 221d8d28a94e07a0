"""`keeper doctor`: check whether the rule set in force has faults that lose funds."""

from keeper.network.doctor.seats import rule_set_in_force
from keeper.network.status.rule_faults import rule_faults, upgrade_step
from keeper.node.doctor.finding import ContractRead, Finding, warning
from keeper.settings.network import NetworkSpec


async def check_rules(spec: NetworkSpec, read: ContractRead) -> list[Finding]:
    """Warn unless the hub shows a rule set without those faults."""
    if not rule_faults(spec.rule_set):
        return []
    committee = spec.chain(spec.hub).contract("Committee")
    (epoch,) = await read(committee, "Committee", "current")
    (members,) = await read(committee, "Committee", "members", epoch)
    in_force = await rule_set_in_force(spec, read, epoch, members)
    rule_set = in_force or spec.rule_set
    faults = rule_faults(rule_set)
    if not faults:
        return []
    if in_force is None:
        faults += "; a later rule set may be in force, which `keeper status` would show"
    step = upgrade_step(rule_set)
    return [warning("rule_set", faults, f"{step.text} {step.command}")]
