"""Name the worst faults of an older rule set, and the step that ends them.

`keeper network verify`, `keeper doctor` and a keeper's status all use these sentences.
"""

from keeper.common.condition import Condition, Remedy, check
from keeper.settings.rule_changes import lender_faults
from keeper.settings.rules import NEWEST_RULE_SET, rules_of


def rule_faults(rule_set: int) -> str:
    """Return the worst ways to take insurance's and lenders' money under a rule set, or ""."""
    rules = rules_of(rule_set)
    faults = lender_faults(rules)
    if not rules.shares_budget:
        faults = ["dollars that a stolen group key has forged can be lent and withdrawn"]
        if rules.counts_reports:
            faults.insert(0, "the same dollars can be lent to a pool and back a credit")
    if rules.discounts_exits and not rules.counts_exiting_debts:
        faults.insert(0, "an owner who begins an exit can withdraw what its loss needs")
    return f"under rule set {rule_set}, {', and '.join(faults)}" if faults else ""


def upgrade_step(rule_set: int) -> Remedy:
    """Return the next step towards the newest rule set. A network cannot skip a set."""
    following = rule_set + 1
    sets = "rule set" if following == NEWEST_RULE_SET else "each rule set in turn, up to"
    return Remedy(
        f"Upgrade all keepers. The governor then announces {sets} {NEWEST_RULE_SET}, unless"
        " `keeper network parameters show` already has a date:",
        f"keeper network parameters announce {following} --from DATE --key GOVERNOR",
    )


def rules_condition(rule_set: int) -> Condition:
    """Return the condition of the rule set in force."""
    return check("unsafe_rules", "", rule_faults(rule_set), upgrade_step(rule_set))
