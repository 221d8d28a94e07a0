"""Each part of the agreed state is read through one typed accessor, in the module of its type."""

import ast
from collections.abc import Callable, Iterator
from importlib import import_module
from pathlib import Path
from typing import NamedTuple

import pytest

import keeper
from keeper.contracts.records.positions import ledger_in
from keeper.network.epoch.member import rules
from keeper.snapshot.block_rate import block_rates_in
from keeper.snapshot.clearing.backoff import backoffs_in
from keeper.snapshot.clearing.breakers import breakers_in
from keeper.snapshot.clearing.valuation import covers_in
from keeper.snapshot.clearing.veto import legitimate_leaves
from keeper.snapshot.committee.approvals import approvals_in
from keeper.snapshot.committee.governance import governance_in
from keeper.snapshot.committee.rotation import rotation_in
from keeper.snapshot.competition.payout_state import payouts_in
from keeper.snapshot.competition.state import auctions_in
from keeper.snapshot.dust import dust_filter_in
from keeper.snapshot.flow_state import flows_in
from keeper.snapshot.forgery import forgery_in, unspent_in
from keeper.snapshot.quotes.rule import quotes_in
from keeper.snapshot.reports.facts import agreed_in
from keeper.snapshot.settlement.bitcoin import coin_payments_in

ROOT = Path(keeper.__file__).parents[1]
SNAPSHOT = "keeper.snapshot."


class Part(NamedTuple):
    """A state's accessor, its public decoder, and the other modules that may use that decoder."""

    accessor: Callable
    decoder: str = ""
    users: tuple[str, ...] = ()


PARTS = {
    "approvals": Part(approvals_in),
    "award": Part(auctions_in, SNAPSHOT + "competition.state.decode", ("competition.award",)),
    "breakers": Part(breakers_in, SNAPSHOT + "clearing.breakers.decode"),
    "coins": Part(coin_payments_in, SNAPSHOT + "settlement.bitcoin.payments_of"),
    "committee": Part(rotation_in, SNAPSHOT + "committee.rotation.decode"),
    "cover": Part(covers_in),
    "dust": Part(dust_filter_in, SNAPSHOT + "dust.decode"),
    "flow": Part(flows_in, SNAPSHOT + "flow_state.FlowState.decode", ("settlement.flow",)),
    "forged": Part(forgery_in),
    "forged queue": Part(forgery_in),
    "pace": Part(block_rates_in),
    "parameters": Part(governance_in, SNAPSHOT + "committee.governance.decode"),
    "payout": Part(
        payouts_in, SNAPSHOT + "competition.payout_state.decode_payouts", ("competition.payout",)
    ),
    "quotes": Part(quotes_in),
    "release": Part(backoffs_in, SNAPSHOT + "clearing.backoff.decode", ("clearing.release",)),
    "reports": Part(agreed_in, users=("reports.agreement",)),
    "stop": Part(legitimate_leaves),
    # An older archive has a table of ledgers that are in no state.
    "transfer": Part(
        ledger_in, "keeper.contracts.records.ledger.decode", ("clearing.transfer", "archive_schema")
    ),
    "unspent": Part(unspent_in),
}
STATELESS = {"credit", "intent", "stay"}
RUNNERS = {SNAPSHOT + name for name in ("derive", "migration", "state")}
"""These hand each rule its own bytes, under a key that they do not name."""


def owners(part: Part) -> set[str]:
    return {part.accessor.__module__, *(SNAPSHOT + name for name in part.users)}


def imported_names(tree: ast.AST) -> dict[str, str]:
    return {
        alias.asname or alias.name: f"{node.module}.{alias.name}"
        for node in ast.walk(tree)
        if isinstance(node, ast.ImportFrom)
        for alias in node.names
    }


def full_name(node: ast.AST, imported: dict[str, str]) -> str:
    if isinstance(node, ast.Attribute):
        return f"{full_name(node.value, imported)}.{node.attr}"
    return imported.get(node.id, node.id) if isinstance(node, ast.Name) else ""


def fetched_key(node: ast.AST, imported: dict[str, str]) -> ast.expr | None:
    """Return the key with which an expression reads a mapping of rule states."""
    match node:
        case (
            ast.Subscript(value=mapping, slice=key, ctx=ast.Load())
            | ast.Call(func=ast.Attribute(value=mapping, attr="get"), args=[key, *_])
        ):
            name = full_name(mapping, imported)
            if name.endswith((".rules", ".previous_states")):
                return key
            if name.endswith(("rules", "states", "before")) and key_text(key, imported) in PARTS:
                return key
    return None


def key_text(key: ast.expr, imported: dict[str, str]) -> object:
    """Return the value of a literal or of an imported constant, or None."""
    if isinstance(key, ast.Constant):
        return key.value
    module, _, name = full_name(key, imported).rpartition(".")
    is_constant = module.startswith("keeper.") and module.islower() and name.isupper()
    return getattr(import_module(module), name) if is_constant else None


def faults(module: str, source: str) -> Iterator[str]:
    tree = ast.parse(source)
    imported = imported_names(tree)
    foreign = {key: part for key, part in PARTS.items() if module not in owners(part)}
    decoders = {part.decoder: part for part in foreign.values() if part.decoder}
    for node in ast.walk(tree):
        if part := decoders.get(full_name(node, imported)):
            yield f"{module}:{node.lineno} decodes a state; call {part.accessor.__name__}"
        elif key := fetched_key(node, imported):
            text = key_text(key, imported)
            if text in foreign or (text not in PARTS and module not in RUNNERS):
                yield f"{module}:{node.lineno} fetches {ast.unparse(key)}; call its accessor"


@pytest.mark.slow
def test_no_module_fetches_or_decodes_the_state_of_another():
    found = [
        fault
        for path in sorted((ROOT / "keeper").rglob("*.py"))
        if "keeper.snapshot" in (source := path.read_text()) or "records.ledger" in source
        for fault in faults(".".join(path.relative_to(ROOT).with_suffix("").parts), source)
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    "source",
    [
        'snapshot.state.rules["award"]',
        "newest[1].rules.get(name)",
        'context.previous_states.get("a new rule", b"")',
        'states.get("breakers")',
        "from keeper.snapshot import dust\nbefore[dust.STATE_KEY]",
        "from keeper.snapshot.competition.state import decode as read\nread(raw)",
        "from keeper.contracts.records import ledger\nledger.decode(raw)",
        "from keeper.snapshot.flow_state import FlowState\nFlowState.decode(raw)",
    ],
)
def test_a_fault_is_found(source):
    assert len(list(faults("keeper.network.page", source))) == 1


def test_each_rule_with_a_state_has_an_accessor():
    assert {rule.name for rule in rules()} - PARTS.keys() == STATELESS


@pytest.mark.parametrize(
    "rule", [rule for rule in rules() if rule.name in PARTS], ids=lambda rule: rule.name
)
def test_a_missing_state_reads_as_the_initial_one(rule):
    accessor = PARTS[rule.name].accessor
    assert accessor({}) == accessor({rule.name: rule.initial()})
