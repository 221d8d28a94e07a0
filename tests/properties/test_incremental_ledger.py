"""The incrementally kept ledger gives the same bytes and decisions as one computed from scratch."""

from contextlib import suppress
from dataclasses import replace
from hashlib import blake2b
from random import Random

import msgspec
import pytest

from keeper.common import rows
from keeper.common.hashing import keccak
from keeper.common.store import Store
from keeper.contracts.records import ledger as ledger_module
from keeper.contracts.records import perps
from keeper.contracts.records.large_results import large_results
from keeper.contracts.records.ledger import LossLedger, decode
from keeper.contracts.records.positions import LEDGER_STATE, pool_account
from keeper.snapshot import stored_state
from keeper.snapshot.application import MissingState, SnapshotApplication
from keeper.snapshot.archive import Archive
from keeper.snapshot.clearing import transfer
from keeper.snapshot.competition.duty_state import StandbyState
from keeper.snapshot.competition.state import AwardState
from keeper.snapshot.derive import Snapshot, derive
from keeper.snapshot.state import decode_state
from tests.support.clearing_model import ETH, NETWORK, USD, A, B, ClearingEnv, address, trader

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
    return {account for account, due in amounts.items() if due and not -loss < due < gain}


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
    return Snapshot(snapshot.header, state, snapshot.decisions, {}, {}, snapshot.root)


@pytest.mark.parametrize("rule_set", [1, 2, 3])
def test_views_equal_those_of_a_restarted_keeper_that_reads_everything(rule_set, monkeypatch):
    random, env, history = Random(rule_set), ClearingEnv(rule_set=rule_set), []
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


@pytest.mark.parametrize("rule_set", [1, 2, 3])
def test_a_peers_state_is_checked_against_the_hash_of_its_rule_set(rule_set):
    env = ClearingEnv(rule_set=rule_set)
    snapshot, keeper = env.view(), SnapshotApplication(env.setting, env)
    raw = snapshot.state.encode()
    expected = blake2b(raw, digest_size=32).digest() if rule_set == 3 else keccak(raw)
    assert snapshot.header.book_hash == expected
    keeper.missing[b"block"] = MissingState(snapshot.header, snapshot.decisions)
    assert keeper.restore_missing(b"block", env.view().state.encode() + b"\0") is None
    assert keeper.restore_missing(b"block", raw).state.hash() == snapshot.header.book_hash


@pytest.mark.parametrize("seed", range(2))
def test_states_that_are_stored_as_differences_are_read_back_exactly(seed, monkeypatch):
    monkeypatch.setattr(stored_state, "WHOLE_BYTES", 400)
    monkeypatch.setattr(stored_state, "MAX_DIFFERENCES", 6)
    random, store, first = Random(seed), Store(":memory:"), ClearingEnv().view()
    archive, ledgers, pending, final = Archive(store), [LossLedger()], {}, None
    for view in range(1, 100):
        ledger = random.choice(ledgers[-3:])  # competing blocks
        keys = [(B, b"venue", account) for account in random.sample(ACCOUNTS, 3)]
        entries = ((key, random.choice([-ledger.settled.get(key, 0), 1, -5])) for key in keys)
        ledgers.append(replace(ledger.book(tuple(entries)), nonce=view))
        roster = bytes([view // 20]) * 300 * (view // 20 % 3)
        auctions = AwardState(standby=StandbyState(encoded_roster=roster, last_view_s=view))
        rules = {LEDGER_STATE: ledgers[-1].encode(), "award": auctions.encode()}
        state = replace(first.state, rules=rules)
        snapshot = replace(first, state=state, header=replace(first.header, view=view))
        digest, move = bytes([view]), random.random()
        if move < 0.1:  # a restart
            ledger_module._recent.clear()
            archive = Archive(store)
        elif move < 0.3:
            with suppress(OSError), store.cached() as connection:
                archive._writer.stored(connection, state)
                raise OSError("the disk is full")
        if random.random() < 0.9:
            archive.save_state(digest, snapshot)
            pending[digest] = state
        if random.random() < 0.3:
            archive.add(digest, snapshot, 0)
            pending, final = {}, (view, state)
        assert {digest: kept.state for digest, kept in archive.pending_states()} == pending
        assert archive.newest_state() == final
    assert all(bytes([4]) * 300 not in row for (row,) in store.read("SELECT book FROM newest_book"))
    assert 1 <= len(store.read("SELECT id FROM ledger_bases")) <= 5


@pytest.mark.parametrize(("ledger_bytes", "kept"), [(2**19, 64), (2**19 + 1, 32)])
def test_fewer_states_are_kept_while_the_ledger_is_large(ledger_bytes, kept):
    env = ClearingEnv()
    state = replace(env.snapshot.state, rules={LEDGER_STATE: bytes(ledger_bytes)})
    snapshot, keeper = replace(env.snapshot, state=state), SnapshotApplication(env.setting, env)
    for number in range(70):
        keeper.add_state(bytes([number]), snapshot)
    assert list(keeper.states) == [bytes([number]) for number in range(70 - kept, 70)]
