"""The incrementally kept ledger gives the same bytes and decisions as one computed from scratch."""

from random import Random

import msgspec
import pytest

from keeper.common.storage import rows
from keeper.common.storage.chunks import split
from keeper.contracts.records import ledger as ledger_module
from keeper.contracts.records import perps
from keeper.contracts.records.large_results import large_results
from keeper.contracts.records.ledger import LossLedger, decode
from keeper.contracts.records.positions import LEDGER_STATE, pool_account
from keeper.snapshot.application import MissingState, SnapshotApplication
from keeper.snapshot.clearing import transfer
from keeper.snapshot.derive import derive
from keeper.snapshot.state import decode_state
from keeper.snapshot.types import Snapshot
from tests.support.models.clearing import ETH, NETWORK, USD, A, B, ClearingEnv, address, trader

ACCOUNTS = [trader(number) for number in range(1, 40)]


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    monkeypatch.setattr(rows, "PIECE", 2)


def plain_bytes(settled):
    entries = [[*key, str(amount)] for key, amount in sorted(settled.items())]
    return msgspec.msgpack.encode([entries, [], [], 0, 0])


def scanned(spec, records, settled, loss, gain):
    """Return what `large_results` must, by reading every total and every entry."""
    amounts = perps.realised(spec, records)
    for (chain, venue, account), amount in settled.items():
        if (chain, venue) == (spec.id, spec.contract("Perps")):
            amounts[account] = amounts.get(account, 0) - amount
    return {account: due for account, due in amounts.items() if due and not -loss < due < gain}


@pytest.mark.parametrize("seed", range(3))
def test_every_branch_of_a_ledger_equals_a_plain_mapping(seed):
    random, model, spec = Random(seed), ClearingEnv().chains[B], NETWORK.chain(B)
    places = [(A, address(A, "Perps")), (B, address(B, "Perps")), (B, bytes(20))]
    versions = [(LossLedger(), {}, model.table)]
    for _ in range(150):
        before, old, model.table = random.choice(versions[-4:])
        if random.random() < 0.1:  # a restart
            raw = before.encode()
            ledger_module._recent.clear()
            before = decode(raw)
        new, entries = dict(old), []
        for _ in range(random.randrange(6)):
            key = (*random.choice(places), random.choice(ACCOUNTS))
            amount = random.choice([-new.get(key, 0), random.randint(-9, 9), -(2**200)])
            entries.append((key, amount))
            new[key] = new.get(key, 0) + amount
        new = {key: amount for key, amount in new.items() if amount}
        model.add_realised(random.choice(ACCOUNTS), random.randint(-9, 9))
        ledger = before.book(tuple(entries))
        assert ledger.encode() == plain_bytes(new)
        assert dict(decode(ledger.encode()).settled) == new
        assert ledger.amounts.changed(before.amounts) == {k for k, _ in old.items() ^ new.items()}
        limits = random.randrange(9), random.choice([0, 1, 5, 2**256])
        found = large_results(spec, model.table, ledger.amounts, *limits)
        assert found == scanned(spec, model.table, new, *limits)
        versions.append((ledger, new, model.table))


@pytest.mark.parametrize("entries", [0, 15, 16, 2**16 - 1, 2**16])
def test_the_encoding_is_msgpack_at_each_size_of_a_list_header(entries, monkeypatch):
    monkeypatch.setattr(rows, "PIECE", 64)
    settled = {(A, b"", number.to_bytes(3, "big")): 1 for number in range(entries)}
    assert LossLedger(settled).encode() == plain_bytes(settled)


def restarted(snapshot):
    state = decode_state(snapshot.state.encode())
    return Snapshot(snapshot.header, state, snapshot.decisions, snapshot.root)


def test_views_equal_those_of_a_restarted_keeper_that_reads_everything(monkeypatch):
    random, env, history = Random(4), ClearingEnv(), []
    for chain in (A, B):
        env.deposit(pool_account(NETWORK, chain), A, 1_000 * USD)
        env.chains[chain].set_position(trader(0), ETH, 0, 0)  # the venue has a market
    for account in ACCOUNTS[::2]:
        env.deposit(account, A, 5 * USD)
    for _ in range(40):
        for _ in range(3):
            amount = random.choice([1, USD, 3 * USD, -USD, -7 * USD])
            env.chains[random.choice([A, B])].add_realised(random.choice(ACCOUNTS), amount)
        parent = env.snapshot
        history.append((parent, env.view(), env.observed(env.tick)))
        for decision in env.snapshot.decisions:
            if decision.kind == "Transfer" and random.random() < 0.8:
                env.bring(decision)
    assert len(decode(env.snapshot.state.rules[LEDGER_STATE]).settled) > 20

    def again(parent, child, observed):
        return derive(env.setting, env, parent, child.header.view, child.header.tick, observed, {})

    for parent, child, observed in random.sample(history, 20):  # back to earlier parents
        assert again(parent, child, observed)[0] == child
    monkeypatch.setattr(transfer, "large_results", scanned)
    for parent, child, observed in history:
        ledger_module._recent.clear()
        assert again(restarted(parent), child, observed)[0] == child


def test_a_peers_state_is_checked_against_its_hash():
    env = ClearingEnv()
    snapshot, keeper = env.view(), SnapshotApplication(env.setting, env)
    raw = snapshot.state.encode()
    assert snapshot.header.book_hash == split(raw).id
    block = MissingState(snapshot.header, snapshot.decisions)
    assert keeper.restore_missing(block, env.view().state.encode() + b"\0") is None
    assert keeper.restore_missing(block, raw).state.hash() == snapshot.header.book_hash
