"""The page docs/reference/rule-sets.md, made from the records `Rules` and `Contracts`."""

from collections.abc import Iterator, Mapping
from dataclasses import asdict
from itertools import pairwise

from keeper.settings.rule_changes import SAFETY_RULES, field_texts

from keeper.contracts.releases import DEFECTS
from keeper.settings.contract_versions import CONTRACT_VERSIONS, Contracts


def rule_sets() -> str:
    """Return the page: what each rule set and each contract version changes."""
    lines = [
        "# Rule sets and contract versions",
        "",
        "This page is generated from the records `Rules` and `Contracts`. The rest of the manual",
        "describes the newest of each. A network on an older one lacks every change that is listed",
        "for the later ones. Governance can [change the rule set](../how-to/upgrade.md), but a",
        "network keeps the contracts with which it was deployed. `keeper network verify` reports a",
        "missing change with ⚠ as unsafe.",
        *_changes("Rule set", Rules, RULES),
        *_changes("Contract version", Contracts, CONTRACT_VERSIONS),
        "",
        "## Defects of older contracts",
        "",
        "The two builds of 0.1.0 deployed versions 1 and 2, 0.2.0 version 3, and 0.3.0 version 4.",
        "Before version 4, nothing proves that the deployer planted no balances.",
        "`keeper network verify` lists the defects of a deployed network.",
        "",
        "| Fixed in version | Contract | Defect | Can lose funds |",
        "|---|---|---|---|",
        *(
            f"| {one.fixed_in} | {one.contract} | {one.text} | {'yes' * one.loses_funds} |"
            for one in sorted(DEFECTS, key=lambda one: (-one.fixed_in, not one.loses_funds))
        ),
    ]
    return "\n".join(lines) + "\n"


def _changes(
    title: str, record: type, versions: Mapping[int, Rules] | Mapping[int, Contracts]
) -> Iterator[str]:
    texts = field_texts(record)
    for earlier, number in reversed(list(pairwise(versions))):
        yield from ("", f"## {title} {number}", "", "| Field | Change |", "|---|---|")
        before = asdict(versions[earlier])
        for name, value in asdict(versions[number]).items():
            if value != before[name]:
                amounts = "" if value is True else f" It is {value:,} instead of {before[name]:,}."
                mark = " ⚠" * (name in SAFETY_RULES)
                yield f"| `{name}`{mark} | {texts[name]}{amounts} |"
