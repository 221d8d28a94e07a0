"""Ask keepers for an account's sealed state, which no contract knows.

A seal proves neither covers nor requests, so an answer is only checked: it must be fresh, possible,
and at blocks that the trader's endpoints have. statement.py limits what one answer can cause.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Literal

import msgspec
import trio

from keeper.chain.evm import codec
from keeper.common.errors import FlowkeeperError
from keeper.common.hex_input import read_address, read_bytes
from keeper.common.legs import Leg, LegKind
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM, ChainId, symbol
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks
from keeper.settings.parameters import Parameters
from keeper.snapshot.bitcoin import usual_age_s
from keeper.snapshot.holdings import MAX_LEG
from keeper.snapshot.queries.objects import (
    AccountLoan,
    AccountPool,
    AccountRequest,
    AwardCharge,
    CoinPayment,
    CutBalance,
    CutChain,
    FundingIndex,
    LockedLeg,
    QueuePlace,
)
from keeper.trader.account.newest import Newest, parameters
from keeper.trader.account.sealed import (
    BalanceKey,
    SealedState,
    checked_charges,
    locked_legs,
)
from keeper.trader.connection.session import Connection, hex_of
from keeper.web.client import request, run_sync

MAX_KEEPERS = 4
"""The keepers that are asked. Two of them agree even if one is down and one lies."""
STALE_S = 120
"""The age from which a keeper's snapshot is not used."""
TIMEOUT_S = 3.0
"""The wait for all keepers together. It is short, because a stop loss may be due."""
RETRY_S = 30
"""The pause before a keeper that has timed out is asked again."""
MAX_ANSWER_BYTES = 1 << 18
"""An account has a few legs and requests on each chain, and parameters take some kilobytes."""
NO_KEEPER = 'network.json lists no keeper under "api"; name one with --api URL'
_MAX_HASHES = 64
"""Remembered hashes of blocks. Each chain's cut has one or two at a time."""


class _Leg(msgspec.Struct):
    """An `AccountLeg`."""

    chain: int
    venue: str
    market: str
    kind: Literal["collateral", "perp"]
    size: int
    quote_uusd: int
    funding: int

    def leg(self) -> Leg:
        kind = LegKind[self.kind.upper()]
        numbers = self.size, self.quote_uusd, self.funding
        if max(map(abs, numbers)) > MAX_LEG or (kind is LegKind.COLLATERAL and self.size < 0):
            raise ValueError("a balance or a position is impossible")
        return Leg(
            ChainId(self.chain), read_address(self.venue), symbol(self.market), kind, *numbers
        )


class _Answer(msgspec.Struct):
    """A keeper's `/account`."""

    legs: tuple[_Leg, ...]
    time: int
    network: str
    cut: tuple[CutChain, ...]
    pools: tuple[AccountPool, ...] = ()
    deleveraging: tuple[QueuePlace, ...] = ()
    warnings: tuple[str, ...] = ()
    parameters: str = ""
    balances: tuple[CutBalance, ...] = ()
    loans: tuple[AccountLoan, ...] = ()
    requests: tuple[AccountRequest, ...] = ()
    coin_payments: tuple[CoinPayment, ...] = ()
    charges: tuple[AwardCharge, ...] = ()
    flow_legs: tuple[LockedLeg, ...] = ()
    funding: tuple[FundingIndex, ...] = ()
    watches_triggers: frozenset[int] = frozenset()


Reply = tuple[str, _Answer] | str
"""A keeper's origin and its answer, or why there is none."""


@dataclass
class _KeeperMemory:
    """A connection's last replies by account and URL, its slow keepers, and the hashes of cuts."""

    replies: dict[tuple[bytes, str], Reply] = field(default_factory=dict)
    timed_out_at: dict[str, float] = field(default_factory=dict)
    hashes: dict[tuple[ChainId, int], bytes] = field(default_factory=dict)


def distinct_keepers(urls: Sequence[str]) -> list[str]:
    """Return the URLs that are asked. One that is listed twice must not confirm itself."""
    return list(dict.fromkeys(url.rstrip("/") for url in urls))[:MAX_KEEPERS]


def ask_keepers(connection: Connection, *, ask: bool = True) -> Sequence[Reply]:
    """Return the last reply of each listed keeper. With `ask`, request new ones first."""
    memory = connection.memory(_KeeperMemory)
    account = connection.account
    urls = distinct_keepers(connection.api)

    async def ask_all() -> None:
        async with trio.open_nursery() as nursery:
            for url in urls:
                nursery.start_soon(_renew, memory, url, account)

    if ask and urls:
        run_sync(ask_all)
    return [memory.replies.get((account, url), "no keeper was asked") for url in urls] or [
        NO_KEEPER
    ]


async def _renew(memory: _KeeperMemory, url: str, account: bytes) -> None:
    """Ask one keeper. Its last answer outlasts a failed request for as long as it is fresh."""
    began, last = CLOCK.unix(), memory.replies.get((account, url))
    if last and 0 <= began - memory.timed_out_at.get(url, 0) < RETRY_S:
        return
    reply = await _ask(url, account)
    if isinstance(reply, str):
        if CLOCK.unix() - began > TIMEOUT_S / 2:
            memory.timed_out_at[url] = CLOCK.unix()
        if isinstance(last, tuple) and abs(CLOCK.unix_s() - last[1].time) <= STALE_S:
            return
    memory.replies[account, url] = reply


async def _ask(url: str, account: bytes) -> Reply:
    try:
        response = await request(
            "GET",
            url,
            path="/account",
            params={"id": account.hex(), "full": "1"},
            timeout_s=TIMEOUT_S,
            max_bytes=MAX_ANSWER_BYTES,
        )
    except FlowkeeperError as error:
        return str(error)
    if response.status != 200:
        problem = "lacks the account" if response.status == 404 else "gives no answer"
        return f"{response.origin} {problem} (HTTP {response.status})"
    try:
        return response.origin, msgspec.json.decode(response.body, type=_Answer)
    except (msgspec.DecodeError, RecursionError) as error:
        return f"the answer of {response.origin} is unusable: {error}"


def sealed_by(connection: Connection, newest: Newest, reply: Reply) -> SealedState | str:
    """Return the account as a keeper has sealed it, or why its reply is not used."""
    if isinstance(reply, str):
        return reply
    origin, answer = reply
    if (age_s := abs(CLOCK.unix_s() - answer.time)) > STALE_S:
        return f"the snapshot of {origin} is {age_s:,} s old"
    try:
        sealed = _with_basis(connection, _margin_part(connection, origin, answer), answer)
        engine = Engine(_marks(newest, sealed))
        held = {leg.market for leg in newest.legs}
        engine.rows(leg for leg in sealed.legs if leg.market not in held - newest.prices.keys())
    except (ValueError, LookupError, ArithmeticError, FlowkeeperError) as error:
        return f"the answer of {origin} is unusable: {error}"
    return sealed


def _marks(newest: Newest, sealed: SealedState) -> Marks:
    ages = {**sealed.ages, **newest.ages}
    return Marks(newest.prices, {}, sealed.parameters.margin, ages)


def _margin_part(connection: Connection, origin: str, answer: _Answer) -> SealedState:
    """Return the legs, the parameters and the pools, without the cut."""
    legs = [row.leg() for row in answer.legs if row.chain not in connection.skipped]
    if len({leg.key for leg in legs}) < len(legs):
        raise ValueError("it lists a balance or a position twice")
    return SealedState(
        keeper=origin,
        cut={},
        legs=tuple(sorted(legs, key=lambda leg: leg.key)),
        balances={},
        realised={},
        parameters=_parameters(parameters(connection), answer.parameters),
        ages={spec.id: usual_age_s(spec) for spec in connection.spec.chains if spec.ledger},
        pools=answer.pools,
        deleveraging=answer.deleveraging,
        warnings=answer.warnings,
    )


def _payable(rows: Sequence[CutChain]) -> dict[ChainId, int]:
    return {ChainId(row.chain): max(0, row.payable_ppm) for row in rows if row.payable_ppm < PPM}


def _parameters(founding: Parameters, encoded: str) -> Parameters:
    """Return the parameters in force. Other decimals would change the value of a deposit."""
    if not encoded:
        return founding
    in_force = Parameters.decode(bytes.fromhex(encoded))
    if founding.margin.chain_of.keys() - in_force.margin.chain_of.keys():
        raise ValueError("its parameters lack a chain of this network")
    if not _decimals(founding).items() <= _decimals(in_force).items():
        raise ValueError("its parameters lack an asset or a market, or change its decimals")
    return in_force


def _decimals(table: Parameters) -> Mapping[tuple[LegKind, bytes], int]:
    assets = {(LegKind.COLLATERAL, row.symbol): row.decimals for row in table.margin.assets}
    return assets | {(LegKind.PERP, row.symbol): row.decimals for row in table.margin.markets}


def _with_basis(connection: Connection, sealed: SealedState, answer: _Answer) -> SealedState:
    """Add the keys of `AccountBasis`."""
    if answer.network != hex_of(connection.spec.id):
        raise ValueError("it belongs to another network")
    blocks = {ChainId(block.chain): block for block in answer.cut}
    for spec in connection.spec.chains:
        if spec.id not in blocks:
            raise ValueError(f"it has no final block of chain {spec.id}")
        block = blocks[spec.id]
        if max(map(abs, (block.realised_uusd, block.credit_uusd, block.omitted_uusd))) > MAX_LEG:
            raise ValueError("a result or a credit is impossible")
    for chain in connection.chains:
        check = partial(_check_block, connection, blocks[chain.id])
        connection.seldom(("cut", sealed.keeper, chain.id), check)
    rows: dict[BalanceKey, CutBalance] = {
        (row.chain, read_address(row.vault), symbol(row.token)): row for row in answer.balances
    }
    numbers = [row.amount for row in answer.balances] + [row.amount for row in answer.requests]
    if not all(0 <= number < 2**256 for number in numbers):
        raise ValueError("an amount is impossible")
    if any(abs(row.index) > MAX_LEG for row in answer.funding):
        raise ValueError("a funding index is impossible")
    return replace(
        sealed,
        cut={chain.id: blocks[chain.id].number for chain in connection.chains},
        balances={key: row.amount for key, row in rows.items()},
        realised={chain.id: blocks[chain.id].realised_uusd for chain in connection.chains},
        ages={chain: max(0, CLOCK.unix_s() - blocks[chain].time) for chain in sealed.ages},
        payable=_payable(answer.cut),
        credits={
            (chain.id, connection.address(chain, "Perps")): blocks[chain.id].credit_uusd
            for chain in connection.venues
            if blocks[chain.id].credit_uusd
        },
        unreliable={key: row.unreliable for key, row in rows.items() if row.unreliable > 0},
        omitted={chain.id: blocks[chain.id].omitted_uusd for chain in connection.venues},
        requests=tuple(row for row in answer.requests if row.chain in blocks),
        loans=answer.loans,
        coin_payments=answer.coin_payments,
        charges=checked_charges(connection.spec, answer.charges),
        flow_legs=locked_legs(connection.spec, answer.flow_legs),
        funding={(row.chain, symbol(row.market)): row.index for row in answer.funding},
        trigger_chains=answer.watches_triggers,
    )


def _check_block(connection: Connection, block: CutChain) -> None:
    hashes = connection.memory(_KeeperMemory).hashes
    key = (ChainId(block.chain), block.number)
    claimed = read_bytes(block.hash, 32)
    if hashes.get(key) == claimed:
        return
    if not 0 <= block.number < 2**63 or claimed != connection.request(
        key[0], "eth_getBlockByNumber", hex(block.number), False, decode=codec.claimed_hash
    ):
        raise ValueError(f"your endpoint of chain {block.chain} lacks its block {block.number}")
    if len(hashes) >= _MAX_HASHES:
        hashes.clear()
    hashes[key] = claimed
