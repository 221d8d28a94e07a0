"""Build one view's `Context` from a few hand-written logs, without deriving any earlier view.

ETH costs 2,000 dollars, and both chains make one block a second and are final up to `NOW`.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from keeper.chain.index.table import IndexedLog, initial_table
from keeper.common.abi import word
from keeper.common.hashing import abi_encode, keccak
from keeper.common.units import ChainId
from keeper.contracts import standby
from keeper.contracts.order import OrderTerms
from keeper.contracts.records import bonds, escrow, intents, perps, vault
from keeper.contracts.records.ledger import LossLedger
from keeper.margin.book import Book
from keeper.margin.breaker import GLOBAL_SCOPE, BreakerLevel, RestrictedAction
from keeper.margin.engine import Engine
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot import block_rate
from keeper.snapshot.competition.bids import PAYEE_PREFIX, Bid, make_vector
from keeper.snapshot.competition.rounds import COMMIT_VIEWS, RevealedBids
from keeper.snapshot.decisions import AgreedPrice, Context, CutBlock, Decision
from keeper.snapshot.holdings import LegSources, legs_at
from keeper.snapshot.marks import marks_of
from tests.support.models.clearing import E8, ETH, GENESIS_MS, USD, USDC, WETH, A, B, address
from tests.support.models.orders import CURRENT, USER, payee

HOUR, DAY = 3_600, 86_400
BLOCK, EPOCH, VIEW = 1_000_003, 6, 1_000
NOW = GENESIS_MS // 1000 + BLOCK
MEMBERS = tuple(bytes([number]) * 20 for number in (11, 12, 13, 14))
_DEVNET = Parameters.devnet([A, B])
*_COINS, _DOLLAR = _DEVNET.margin.underlyings
_STABLE = replace(_DOLLAR, jump_ppm=(0,) * 6, sigma_ewma_ppm=0, sigma_long_ppm=0)
PARAMETERS = replace(_DEVNET, margin=replace(_DEVNET.margin, underlyings=(*_COINS, _STABLE)))
"""The devnet's, without a latency haircut on USDC, so that it counts at its face value."""
WEI = PARAMETERS.competition.bond_per_unit
"""The bond that is worth one µUSD."""
Log = tuple[ChainId, IndexedLog]


def context(
    *logs: Log,
    network: NetworkSpec = CURRENT,
    parameters: Parameters = PARAMETERS,
    prices: Mapping[bytes, AgreedPrice] | None = None,
    now: int = NOW,
    times: Mapping[ChainId, int] | None = None,
    **changes: Any,
) -> Context:
    """Return a view at `now`. `times` names the chains in the cut and their blocks' times."""
    cut = cut_at(times or {spec.id: now for spec in network.chains})
    tables = {
        chain: initial_table(folds=network.chain(chain).folds).apply(
            entry for place, entry in logs if place == chain
        )
        for chain in cut
    }
    prices = priced() if prices is None else prices
    marks = marks_of(network, parameters.margin, prices, tables, cut, now * 1000)
    legs, _ = legs_at(network, LegSources(tables, LossLedger()), None)
    usual = Context(
        network=network,
        parameters=parameters,
        block_rates=block_rate.advance({}, cut_at(dict.fromkeys(cut, NOW - BLOCK))),
        epoch=EPOCH,
        view=VIEW,
        tick=(now * 1000 - GENESIS_MS) // network.tick_ms,
        now_ms=now * 1000,
        faults=1,
        members=MEMBERS,
        cut=cut,
        tables=tables,
        prices=prices,
        legs=legs,
        engine=Engine(marks),
        book=Book(marks, legs),
        observed=(),
        attachments={},
        outstanding=(),
    )
    return replace(usual, **changes)


def cut_at(times: Mapping[ChainId, int]) -> dict[ChainId, CutBlock]:
    """Return the chains' blocks at some times."""
    return {
        chain: CutBlock(chain, BLOCK + time - NOW, b"", b"", time) for chain, time in times.items()
    }


def priced(eth_e8: int = 2_000 * E8, stale: bytes = b"") -> dict[bytes, AgreedPrice]:
    """Return the prices, of which one may be stale."""
    answers = {ETH: eth_e8, WETH: eth_e8, USDC: E8}
    return {name: AgreedPrice(name, price, name == stale) for name, price in answers.items()}


def tuned(section: str, **values: Any) -> Parameters:
    """Return the parameters with other values in one section."""
    return replace(PARAMETERS, **{section: replace(getattr(PARAMETERS, section), **values)})


def halted(chain: ChainId, action: RestrictedAction = RestrictedAction.SIGN) -> dict[str, Any]:
    """Return the arguments of `context` for a tripped breaker, by default that of finality."""
    return {"tripped": {chain: {(GLOBAL_SCOPE, action): BreakerLevel.STOP}}}


def decision(kind: str, chain: ChainId, *fields: Any, leaf: bytes = b"leaf") -> Decision:
    """Return another rule's decision."""
    return Decision(kind, chain, b"", b"", leaf, fields)


def revealed(view: Context, subjects: Iterable[bytes], prices: Mapping[bytes, int]) -> RevealedBids:
    """Return a round in which each keeper bids its price for all subjects."""
    bids, subjects = RevealedBids(view), list(subjects)
    for keeper, price in prices.items():
        rows = [Bid(PAYEE_PREFIX + payee(keeper), 0), *(Bid(name, price) for name in subjects)]
        bids.add(make_vector(view.view, keeper, rows, bytes(32)), view.view + COMMIT_VIEWS)
    return bids


def padded(value: int | bytes) -> bytes:
    """Return a number or an address as a word. Tests also use it to make ids from numbers."""
    return word(value) if isinstance(value, bytes) else value.to_bytes(32, signed=True)


def log(
    chain: ChainId,
    contract: str,
    topics: Iterable[int | bytes],
    *data: int | bytes,
    block: int = BLOCK,
) -> Log:
    """Return any event."""
    encoded = b"".join(map(padded, data))
    return chain, IndexedLog(address(chain, contract), tuple(map(padded, topics)), encoded, block)


def balance(account: bytes, amount: int, chain: ChainId = A, token: str = "USDC") -> Log:
    return log(chain, "Vault", (vault.BALANCE_TOPIC, account, address(chain, token)), amount)


def position(account: bytes, size: int, chain: ChainId = B) -> Log:
    """Return a position in ETH that was opened at 2,000 dollars, or 20 µUSD for each unit."""
    return log(chain, "Perps", (perps.POSITION_TOPIC, account, ETH), size, -20 * size, 0)


def bond(keeper: bytes, wei: int, status: bonds.BondStatus = bonds.BondStatus.ACTIVE) -> Log:
    return log(A, "Bonds", (bonds.BOND_TOPIC, keeper), wei, 0, status)


BONDED = bond(MEMBERS[0], 10**9 * USD * WEI)
"""A member's bond that limits no pool's credit."""


def payment(chain: ChainId, payer: bytes, amount: int = USD, **changes: Any) -> escrow.FlowLeg:
    """Return a flow's leg that pays USDC."""
    token = address(chain, "USDC")
    leg = escrow.FlowLeg(chain, address(chain, "Escrow"), payer, token, amount, bytes(32))
    return replace(leg, **changes)


def closing(payer: bytes, size: int, chain: ChainId = B) -> escrow.FlowLeg:
    """Return a flow's leg that closes a position in ETH."""
    return payment(chain, payer, size, vault=address(chain, "Perps"), market=ETH)


def opening(payer: bytes, size: int, chain: ChainId = B) -> escrow.FlowLeg:
    """Return a flow's leg that opens a position in ETH, a short one if the size is negative."""
    side = b"\1" if size > 0 else b"\2"
    return replace(closing(payer, abs(size), chain), receiver=side + bytes(31))


def prepared(flow: escrow.Flow, stages: str) -> list[Log]:
    """Return a flow's logs. Each leg is locked (L), pledged (P) or absent (-)."""
    numbers = {"L": escrow.STAGE_LOCKED, "P": escrow.STAGE_PLEDGED}
    return [
        log(leg.chain, "Escrow", (escrow.PREPARED_TOPIC, flow.id, leg.index), *data, numbers[stage])
        for leg, stage in zip(flow.legs, stages, strict=True)
        if stage in numbers
        for data in [(*leg.struct[3:], *flow.terms.struct)]
    ]


def order(
    number: int,
    gives: int = 1_000 * USD,
    asks: int = 990 * USD,
    deadline: int = NOW + 600,
    filled_for: bytes = b"",
    **changes: Any,
) -> list[Log]:
    """Return the logs of an order of USDC from A to B, with its fill if a payee is given."""
    settler, token = word(address(B, "Intents")), word(address(B, "USDC"))
    terms = OrderTerms(address(A, "USDC"), gives, token, asks, word(USER), bytes(32), B, settler)
    terms = replace(terms, **changes)
    data = terms.origin_data(deadline)
    spent = [(terms.output_token, asks, terms.recipient, B)]
    received = [(word(terms.input_token), gives, bytes(32), A)]
    fills = [(B, terms.destination_settler, data)]
    resolved = (USER, A, 0, deadline, padded(number), spent, received, fills)
    encoded = abi_encode([intents.RESOLVED], [resolved])
    fill = log(B, "Intents", (intents.FILLED_TOPIC, number, keccak(data), USER), filled_for)
    return [log(A, "Intents", (intents.OPEN_TOPIC, number), encoded), *[fill] * bool(filled_for)]


def standby_lock(number: int, value: int = 1_000 * USD, at: int = NOW - DAY, **changes: Any) -> Log:
    """Return a lock on A for a loan on B: 2 dollars a day, a penalty of 100, a window of 30 s."""
    usdc = address(A, "USDC")
    loan = (B, address(B, "Pool"), USER, bytes(32), address(B, "USDC"), 1_100_000, 1_300_000)
    duty = (2 * USD, 100 * USD * WEI, 30, NOW + 30 * DAY)
    terms = standby.StandbyTerms(USER, A, usdc, usdc, *loan, 900 * USD, 9 * USD, 3_000, *duty)
    lock = standby.Lock(replace(terms, **changes), value, value, value, at)
    return log(A, "Standby", (standby.LOCKED_TOPIC, number, USER), lock.encode())


def standby_progress(number: int, **values: int) -> Log:
    """Return a standby order's state on its loan's chain."""
    data = standby.StandbyProgress(**values).encode(NOW + 30 * DAY)
    return log(B, "Standby", (standby.UPDATED_TOPIC, number), data)


def standby_claim(number: int, to: bytes, fills: int, premiums: int) -> Log:
    """Return the totals that a payee has claimed."""
    return log(A, "Standby", (standby.CLAIMED_TOPIC, number, to), fills, premiums)
