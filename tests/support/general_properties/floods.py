"""Property: records that outsiders create cost a view no work, and keep no honest user waiting.

Every event in the ABIs of the network's contracts is a flood, unless `COSTLY` says why an outsider
cannot make many. Its arguments are generated from their types: new keys, and the least amounts. A
view's work is counted in function calls, while the flood and honest deposits go on.
Once the records have finished, a keeper's table, database and agreed state must not keep them.

Keepers refuse the requests of empty accounts. The records that need their consent are therefore
also made through the rules, by a funded account that then withdraws (abandoned_accounts.py).
"""

import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from eth_abi.abi import encode

from keeper.chain.index.store import IndexStore
from keeper.chain.index.table import FOLDING, IndexedLog, Table
from keeper.chain.port import BlockRef, Log
from keeper.common.abi import word
from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId
from keeper.contracts import abi_type, artifact, standby, topic
from keeper.contracts.records import large_results
from keeper.contracts.records.compaction import COMPACTION_TOPIC
from keeper.contracts.records.escrow import PAID_TOPIC, PREPARED_TOPIC
from keeper.contracts.records.intents import CLOSED_TOPIC, OPEN_TOPIC
from keeper.contracts.records.ledger import LossLedger, decode
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.contracts.records.terminal_events import TERMINAL_EVENTS
from keeper.network.deploy.creation import FILL_FEE
from keeper.network.deploy.plan_parameters import FAST_CHAIN_COST_UUSD, MIN_GAS_MULTIPLE
from keeper.settings.network import CONTRACTS
from keeper.settings.parameters import Parameters
from keeper.settings.rules import MIN_CAPITAL_UUSD
from keeper.snapshot.application import STATES_KEPT
from keeper.snapshot.archive import Archive
from keeper.snapshot.types import Snapshot
from tests.support.campaign import abandoned_accounts
from tests.support.models.clearing import ETH, HOUSE, UNIT, USD, A, B, address, fields, trader
from tests.support.models.orders import CURRENT, OUTSIDER, OrderEnv
from tests.support.models.standby import StandbyEnv

COSTLY = {
    "a quorum, the governor or the deployer makes it": (
        *("EpochInstalled", "EpochExpires", "KeyRevoked", "ChangeProposed", "Successor"),
        *("Succeeded", "Bound", "Graded", "Lifted", "PauseChanged", "ParametersProposed"),
        *("LaneSet", "OutflowSet", "OutflowTripped", "GuardSet", "GovernorNamed", "Governed"),
        *("Announced", "NoShowReported"),
    ),
    "each market has one": ("Funding",),
    "it takes a sealed payment above the hourly limit, and ends after the delay": ("Queued",),
    "each key locks a minimum bond for two weeks": ("Bond", "Peer", "Admin", "Claimable"),
}
"""Why an outsider cannot create many records of an event, by name or as Contract.Name."""
KEPT = ("Ordered", "Due", "Perps.Filled", "Realised", "Lost", "Deposited")
"""These hold an account's running counts and totals, so they never finish."""
_NEED_COLLATERAL = ("Position", "Promised", "CreditSet", "TriggerSet")
"""Only finished records of these events are cheap, as `abandoned_violation` checks."""
CHEAP_UUSD = 50 * USD
"""An account is cheap if it locks less than this."""
VIEWS = 10
"""Views that are measured together. They include every rule that runs only now and then."""
_FAR = 2**31
_MINIMUM = MIN_GAS_MULTIPLE * FAST_CHAIN_COST_UUSD
"""The smallest transfer on a rollup with the set "main", µUSD."""
_ENDS = {OPEN_TOPIC: CLOSED_TOPIC, PREPARED_TOPIC: PAID_TOPIC}
_STANDBY_ENDS = (standby.LOCKED_TOPIC, standby.CLAIMED_TOPIC)


@dataclass(frozen=True)
class Flood:
    """One event: with a listed token or another, before or after its deadline, empty or not."""

    contract: str
    event: str
    listed: bool = True
    expired: bool = False
    emptied: bool = False


PAID_TOTALS = Flood("Perps", "Realised", emptied=True)
"""Realised totals that keepers have paid out. Each also has an entry in the agreed ledger."""


@dataclass(frozen=True)
class Cost:
    """A view's calls and CPU time before and during a flood."""

    calls_before: int
    calls: int
    cpu_before_s: float
    cpu_s: float
    served: bool
    """Whether honest withdrawals, credits, auctions and claims each took at most two views."""
    lenders: int = 0
    """Lenders that the flood left. Every view encodes them, which takes time but few calls."""


def floods() -> Iterator[Flood]:
    """Yield a flood for each event that leaves a record per key and that an outsider can cause."""
    costly = {name for names in COSTLY.values() for name in names}
    for contract in CONTRACTS:
        for entry in artifact(contract).abi:
            if entry["type"] != "event" or {entry["name"], f"{contract}.{entry['name']}"} & costly:
                continue
            name, inputs = entry["name"], entry["inputs"]
            if topic(contract, name) in TERMINAL_EVENTS or not any(i["indexed"] for i in inputs):
                continue
            if name in _NEED_COLLATERAL:
                yield Flood(contract, name, expired=True, emptied=name != "CreditSet")
                continue
            has_token = any(i["name"] == "token" or i["type"] == "tuple" for i in inputs)
            has_token &= name != "Updated"
            for listed in (True, False)[: 1 + has_token]:
                for expired in (False, True)[
                    : 1 + (name in ("Open", "Prepared", "Exit", "Locked"))
                ]:
                    yield Flood(contract, name, listed, expired)


def _chain_of(flood: Flood) -> ChainId:
    return B if flood.contract in ("Perps", "House") or flood.event in ("Filled", "Updated") else A


def _value(env: StandbyEnv, flood: Flood, parameter: Mapping[str, Any], key: bytes) -> object:
    chain = B if flood.contract in ("Perps", "House") else A
    token = env.token(chain) if flood.listed else key[:20]
    deadline = env.chains[chain].now + (-5 if flood.expired else 86_400)
    name, kind = parameter["name"], parameter["type"]
    if name == "terms" and kind == "tuple":  # an unlisted token is a vault's share
        dust = {"budget": USD, "minimum": USD, "premium": 0}
        until = deadline - standby.REQUEST_LIFE_S
        return env.new_lock(token=token, until=until, **dust).terms.struct()
    if name == "progress":
        return (1,) * len(parameter["components"])
    if kind == "tuple":  # an order
        output = (word(env.token(B)), 1, word(OUTSIDER))
        data = encode(
            ("bytes32", "uint256", "bytes32", "uint256", "uint32"), (*output, 0, deadline)
        )
        fill = (B, word(address(B, "Intents")), data)
        return (
            OUTSIDER,
            A,
            0,
            deadline,
            key,
            [(*output, B)],
            [(word(token), 2, bytes(32), A)],
            [fill],
        )
    special = {"token": token, "market": ETH, "vault": bytes(20), "index": 0}
    special |= dict.fromkeys(("ready", "lockBy", "armBy", "expiry"), deadline)
    special |= {"at": env.chains[chain].now - 2, "stage": 2, "deposit": 0, "part": 0}
    special["lend"] = MIN_CAPITAL_UUSD
    special["total"] = _MINIMUM if flood == PAID_TOTALS else FILL_FEE  # the fee of one fill
    special |= dict.fromkeys(("value", "limit"), USD)
    if flood.emptied:
        special |= dict.fromkeys(("amount", "size", "quote", "terms"), 0)
    if flood.contract == "Escrow":
        special["market"] = bytes(32)  # a payment
    return special.get(name, {"bytes32": key, "address": key[:20], "bool": False}.get(kind, 1))


def _add(env: StandbyEnv, flood: Flood, numbers: range) -> list[IndexedLog]:
    model = env.chains[_chain_of(flood)]
    inputs = artifact(flood.contract).entry("event", flood.event)["inputs"]
    indexed, plain = ([i for i in inputs if i["indexed"] is wanted] for wanted in (True, False))
    at, first, logs = address(model.id, flood.contract), topic(flood.contract, flood.event), []
    # The encoder is slow, so it makes one record, and the others replace that one's key.
    marker = keccak(b"marker")
    topics = [encode([i["type"]], [_value(env, flood, i, marker)]) for i in indexed]
    data = encode([abi_type(i) for i in plain], [_value(env, flood, i, marker) for i in plain])
    for number in numbers:
        key = keccak(b"flood %d" % number)
        own = [raw.replace(marker[:20], key[:20]) for raw in (*topics, data)]
        logs.append(IndexedLog(at, (first, *own[:-1]), own[-1], model.number + 1))
    model.table = model.table.apply(logs)
    if flood == Flood("Standby", "Filled"):  # only the fills of locked orders are claimed
        _add(env, Flood("Standby", "Locked"), numbers)
    return logs


def _work(
    env: StandbyEnv, flood: Flood, first: int, timed: int, archive: Archive | None
) -> tuple[int, float]:
    """Return a view's mean calls and CPU time. Each has one more record and an honest deposit."""
    calls, rounds = 0, []

    def count(_frame: object, event: str, _: object) -> None:
        nonlocal calls
        calls += event in ("call", "c_call")

    for round_ in range(1 + timed):  # the first counts calls, and the others are timed
        spent = 0.0
        for number in range(first + round_ * VIEWS, first + (round_ + 1) * VIEWS):
            logs = _add(env, flood, range(number, number + 1))
            if flood == PAID_TOTALS:
                _book_as_paid(env, logs)
            env.deposit(trader(0), A, USD)
            sys.setprofile(None if round_ else count)
            began = time.process_time()
            try:
                snapshot = env.view()
                if archive is not None:
                    archive.save_state(snapshot.root, snapshot)
                    archive.add(snapshot.root, snapshot, 0)
            finally:
                sys.setprofile(None)
            spent += time.process_time() - began
        rounds.append(spent)
    return calls // VIEWS, min(rounds) / VIEWS


def _is_served(env: StandbyEnv) -> bool:
    env.request_withdraw(trader(0), A, 100 * USD)
    env.request_credit(trader(1), 100 * USD)
    waiting, filled = env.open(), env.open()
    env.fill(filled, OUTSIDER)
    rescued, cancelled = env.lock(), env.lock()
    env.request(rescued)
    env.rescue(rescued, OUTSIDER)
    env.cancel(cancelled)
    env.relay()
    env.view()
    env.view()
    made = {(decision.kind, fields(decision)[0]) for decision in env.sealed}
    wanted = {("Release", trader(0)), ("Credit", trader(1)), ("Filled", filled)}
    wanted |= {("StandbyClaim", rescued), ("StandbyWithdrawal", cancelled)}
    auctioned = {task.order for task in env.orders.tasks} | {t.order for t in env.standby.tasks}
    return wanted <= made and {waiting, rescued} <= auctioned


def _network() -> StandbyEnv:
    """Return a small network with a rollup's minimum transfer, and eight traders with positions."""
    base = Parameters.devnet([A, B])
    chains = tuple(replace(chain, transfer_minimum=_MINIMUM) for chain in base.margin.chains)
    parameters = replace(base, margin=replace(base.margin, chains=chains))
    env = StandbyEnv(parameters=parameters)
    for name, model in env.chains.items():
        env.chains[name].table = FOLDING.apply(_logs_of(model.table))
    env.deposit(HOUSE, B, 1_000_000 * USD)
    for number in range(8):
        env.deposit(trader(number), A, 10_000 * USD)
        env.chains[B].set_position(trader(number), ETH, UNIT, -env.value(ETH, UNIT))
    env.view()
    return env


def _logs_of(table: Table) -> list[IndexedLog]:
    rows = table.events.items()
    return [IndexedLog(e[:20], (e[20:], *t), data) for e, some in rows for t, data in some]


def _save(index: IndexStore, number: int, logs: Iterable[IndexedLog]) -> None:
    ref = BlockRef(A, BlockNumber(number), bytes(32))
    rows = [Log(ref, at, b"", log.address, log.topics, log.data) for at, log in enumerate(logs)]
    index.add(number, rows)


def _book_as_paid(env: OrderEnv, totals: Iterable[IndexedLog]) -> None:
    entries = tuple(((B, log.address, log.topics[1]), _MINIMUM) for log in totals)
    _set_ledger(env, decode(env.snapshot.state.rules[LEDGER_STATE]).book(entries).encode())


def _set_ledger(env: OrderEnv, ledger: bytes) -> None:
    state = env.snapshot.state
    state = replace(state, rules={**state.rules, LEDGER_STATE: ledger})
    env.snapshot = replace(env.snapshot, state=state)


def measure(
    flood: Flood,
    records: int,
    *,
    rounds: int = 3,
    save_to: Path | None = None,
    archive: Archive | None = None,
) -> Cost:
    """Flood the network and time `rounds` of views. `start` resumes from the file `save_to`.

    With an `archive`, a view's work includes storing its state there.
    """
    large_results._latest.cache_clear()  # emptying an earlier flood's index is not usual work
    env = _network()
    calls_before, cpu_before_s = _work(env, flood, 0, rounds, archive)
    logs = _add(env, flood, range(_FAR, _FAR + records))
    if flood == PAID_TOTALS:
        _book_as_paid(env, logs)
    if save_to is not None:
        with closing(Store(save_to)) as store:
            for spec in CURRENT.chains:
                _save(IndexStore(store, spec), 0, _logs_of(env.chains[spec.id].table))
        save_to.with_suffix(".ledger").write_bytes(env.snapshot.state.rules[LEDGER_STATE])
    for _ in range(1 + VIEWS):  # requests that are answered once are not a lasting cost
        env.view()
    calls, cpu_s = _work(env, flood, 2 * _FAR, rounds, archive)
    return Cost(calls_before, calls, cpu_before_s, cpu_s, _is_served(env))


def measure_abandoned(story: str, records: int, *, rounds: int = 3) -> Cost | None:
    """Flood the network with copies of an abandoned account, or return None if it is not cheap."""
    large_results._latest.cache_clear()
    env, background = _network(), Flood("Vault", "AccountOwner")
    if abandoned_accounts.abandon(env, story) >= CHEAP_UUSD:
        return None
    calls_before, cpu_before_s = _work(env, background, 0, rounds, None)
    _set_ledger(env, abandoned_accounts.copy(env, records).encode())
    for _ in range(1 + VIEWS):
        env.view()
    calls, cpu_s = _work(env, background, _FAR, rounds, None)
    pools = decode(env.snapshot.state.rules[LEDGER_STATE]).pool_shares.values()
    lenders = sum(len(pool.lenders) for pool in pools)
    return Cost(calls_before, calls, cpu_before_s, cpu_s, _is_served(env), lenders)


def abandoned_violation(story: str, records: int) -> str:
    """Return how the accounts that a story leaves behind break the property, or an empty text."""
    cost = measure_abandoned(story, records, rounds=0)
    return "" if cost is None else violation(story, cost)


def start(file: Path) -> StandbyEnv:
    """Do what a starting keeper does with its records: load them and derive the first views."""
    env = _network()
    with closing(Store(file)) as store:
        for spec in CURRENT.chains:
            env.chains[spec.id].table = IndexStore(store, spec).table(0)
    settled = decode(file.with_suffix(".ledger").read_bytes()).settled
    _set_ledger(env, LossLedger(settled).encode())
    env.view()
    env.view()
    return env


def kept_snapshots(env: StandbyEnv) -> list[Snapshot]:
    """Return the snapshots that a keeper holds without finality, each with one more paid total."""
    snapshots: list[Snapshot] = []
    for number in range(STATES_KEPT):
        _book_as_paid(env, _add(env, PAID_TOTALS, range(number, number + 1)))
        snapshots.append(env.view())
    return snapshots


def _kept(records: int) -> dict[str, int]:
    """Finish that many records of every flood, and return the sizes after two compactions."""
    env, store = _network(), Store(":memory:")
    indexes = {spec.id: IndexStore(store, spec) for spec in CURRENT.chains}
    env.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)

    def block() -> None:
        """Mine the new logs and a compaction, agree on them, and drop what a keeper drops."""
        now = env.now.to_bytes(32, "big")
        for chain, model in env.chains.items():
            ending = IndexedLog(address(chain, "Snapshots"), (COMPACTION_TOPIC,), now)
            model.table = model.table.apply([ending])
            _save(indexes[chain], model.number + 1, [*logged.pop(chain, ()), ending])
        env.view()
        for chain, model in env.chains.items():
            indexes[chain].fold(model.number)
            model.table = model.table.prune(model.number)

    logged = {chain: _logs_of(model.table) for chain, model in env.chains.items()}
    for flood in floods():
        if flood.event in KEPT or f"{flood.contract}.{flood.event}" in KEPT:
            continue
        chain, logs = _chain_of(flood), _add(env, replace(flood, emptied=True), range(records))
        ends = [
            replace(log, topics=(end, *log.topics[1:]))
            for log in logs
            if (end := _ENDS.get(log.topics[0]))
        ]
        ends += [
            replace(log, topics=(standby.UNLOCKED_TOPIC, log.topics[1]))
            for log in logs
            if log.topics[0] in _STANDBY_ENDS
        ]
        env.chains[chain].table = env.chains[chain].table.apply(ends)
        logged.setdefault(chain, []).extend(logs + ends)
    block()
    block()
    ((rows,),) = store.read("SELECT count(*) FROM index_logs")
    tables = [model.table for model in env.chains.values()]
    kept = sum(len(table) + sum(map(len, table.finished.values())) for table in tables)
    return {"table": kept, "database": rows, "state": len(env.snapshot.state.encode())}


def leftovers(records: int) -> Iterator[str]:
    """Name what is larger after that many finished records of every flood than after one."""
    usual = _kept(1)
    for name, size in _kept(records).items():
        if size > usual[name]:
            yield f"the {name} grew from {usual[name]:,} to {size:,}"


def violation(flood: Flood | str, cost: Cost) -> str:
    """Return how a flood breaks the property, or an empty text."""
    if cost.calls >= 2 * cost.calls_before:
        return f"{flood}: a view makes {cost.calls:,} calls instead of {cost.calls_before:,}"
    if cost.lenders:
        return f"{flood}: a view encodes {cost.lenders:,} lenders"
    return "" if cost.served else f"{flood}: an honest request waits"
