"""Describe the changes between rule sets, for `keeper network verify` and the reference page.

The texts are the docstrings of the fields of `Rules`.
"""

import ast
import inspect
from itertools import pairwise

from keeper.settings.rules import Rules, rules_of

SAFETY_RULES = (
    # rule set 4
    "counts_payable_gains", "deleverages", "admits_members", "checks_flow_trades",
    "adds_reserved_margin", "borrowing_fee", "caps_bonus_at_equity", "chain_queues",
    "excuses_blocked_payers", "shares_compensation",
    # rule set 3
    "fixed_latency", "plans_closes", "discounts_unpayable_gains", "deducts_unmined_releases",
    "winner_owes_price", "checks_proposals", "tracks_keys_until_revoked",
    "applies_breakers_at_once", "prices_shares_in_flight", "derives_penalty_ids",
    # rule set 2
    "isolates_failures", "prices_seats", "reverses_forged_payments",
)  # fmt: skip
"""The main fields without which users can lose funds or access to them; a set's worst first."""


def field_texts(record: type) -> dict[str, str]:
    """Return the text below each field of a dataclass."""
    (definition,) = ast.parse(inspect.getsource(record)).body
    return {
        ast.unparse(field.target): " ".join(ast.literal_eval(text.value).split())
        for field, text in pairwise(ast.iter_child_nodes(definition))
        if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr)
    }


def dangers(rule_set: int) -> list[str]:
    """Return a sentence for each of the `SAFETY_RULES` that a rule set lacks."""
    texts, rules, sentences = field_texts(Rules), rules_of(rule_set), []
    for name in SAFETY_RULES:
        if not getattr(rules, name):
            _, _, harm = texts[name].partition("Otherwise ")
            stands_alone = harm and not harm.startswith("it ")
            sentences.append(
                harm[0].upper() + harm[1:] if stands_alone else f'It lacks: "{texts[name]}"'
            )
    return sentences
