"""Property: `network verify` names a change to any field of the descriptor.

The changes are generated from the dataclasses, so a new field is covered without a new test.
"""

from dataclasses import fields, is_dataclass, replace
from pathlib import Path
from types import SimpleNamespace

from keeper.common.hashing import keccak
from keeper.common.units import symbol
from keeper.network.deploy import descriptor
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.contracts import ExistingContracts, listed_chain
from keeper.network.deploy.ledger_plan import read_ledger
from keeper.network.deploy.network_plan import ChainPlan, NetworkPlan
from keeper.settings.network import Feed, Token

HUB, FOUNDER, USDC = 1, b"\7" * 20, symbol("USDC")
CHAIN = ChainPlan(HUB, (), (), (), bytes(20), 0)
LEDGER = read_ledger("900", {"ledger": "bitcoin", "feed": "0x" + "03" * 20}, 60)
PLAN = NetworkPlan("x", "main", 1_000, 4, HUB, (CHAIN,), Path(), ledgers=(LEDGER,))
EXISTING = ExistingContracts((Token(USDC, b"\1" * 20, 6),), (10**8,), (Feed(USDC, b"\2" * 20, 60),))


def starts(number):
    ref = SimpleNamespace(hash=keccak(number.to_bytes(32)))
    return {HUB: SimpleNamespace(ref=ref, timestamp=1_700_000_000)}


def deployed():
    chain = listed_chain(HUB, EXISTING, 64, "0x01")
    chain = replace(chain, contracts=(("Vault", b"\4" * 20),), start_block=100)
    network = descriptor.network_id(PLAN, FOUNDER, starts(100))
    chains = [descriptor.with_plan(PLAN, CHAIN, chain)]
    return descriptor.network_of(PLAN, network, 1_700_000_000_000, chains, b"parameters")


def unplanned(spec):
    start, timings = starts(spec.chain(HUB).start_block), {HUB: BlockTiming(12_000, 900)}
    return descriptor.unplanned_fields(PLAN, spec, FOUNDER, start, {HUB: EXISTING}, timings)


def variants(value, path=""):
    """Yield (path, value) with one field changed, or with one row repeated or left out."""
    if is_dataclass(value):
        for field in fields(value):
            for name, other in variants(getattr(value, field.name), f"{path}.{field.name}"):
                try:
                    yield name, replace(value, **{field.name: other})
                except ValueError:  # no keeper would read it
                    continue
    elif isinstance(value, tuple):
        for at, row in enumerate(value):
            for name, other in variants(row, path):
                yield name, (*value[:at], other, *value[at + 1 :])
            yield path, (*value, row)
            yield path, value[:at] + value[at + 1 :]
    elif isinstance(value, bool):
        yield path, not value
    elif isinstance(value, int):
        yield from ((path, other) for other in {value // 10, 10 * value + 1} - {value})
    else:
        yield path, value + ("x" if isinstance(value, str) else b"x")


def test_only_fields_with_checks_of_their_own_are_taken_from_the_descriptor():
    honest = deployed()
    assert unplanned(honest) == []
    accepted = {
        name
        for name, spec in variants(honest)
        if any(chain.id == HUB for chain in spec.chains) and not unplanned(spec)
    }
    assert accepted == {".parameters", ".chains.arguments", ".chains.contracts", ".chains.version"}


def test_a_network_must_have_the_plans_thresholds():
    existing = replace(EXISTING, feeds=(replace(EXISTING.feeds[0], threshold_ppm=500),))
    facts = FOUNDER, starts(100), {HUB: existing}, {HUB: BlockTiming(12_000, 900)}
    assert descriptor.unplanned_fields(PLAN, deployed(), *facts) == [f"feeds of chain {HUB}"]
