"""Describe the changes between rule sets, for `keeper network verify` and the reference page.

The texts are the docstrings of the fields of `Rules`.
"""

import ast
import inspect
from dataclasses import fields
from itertools import pairwise

from keeper.settings.rules import Rules, rules_of

SAFETY_RULES = tuple(
    change.name
    for change in sorted(fields(Rules), key=lambda change: -max(change.metadata["values"]))
    if change.metadata["guards_funds"]
)
"""The main fields without which users can lose funds or access to them, the newest set's first."""


def field_texts(record: type) -> dict[str, str]:
    """Return the text below each field of a dataclass."""
    (definition,) = ast.parse(inspect.getsource(record)).body
    return {
        ast.unparse(field.target): " ".join(ast.literal_eval(text.value).split())
        for field, text in pairwise(ast.iter_child_nodes(definition))
        if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr)
    }


def lender_faults(rules: Rules) -> list[str]:
    """Return a clause for each way in which one lender can lose money to another."""
    faults = {
        "a lender who leaves while a token of the pool has no price loses its share of that"
        " token": rules.redeems_stale_tokens,
        "a lender who joins or leaves while a venue's feed has stopped can take the other lenders'"
        " money": rules.waits_for_wind_down,
    }
    return [fault for fault, is_ended in faults.items() if not is_ended]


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
