"""Ask keepers for the exchanges' prices, and for the quote of the account's oldest order.

The prices only inform a preview, so one keeper's word suffices. A quote is checked against the
venue before it is used, so that a keeper cannot make the owner pay gas for nothing.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Annotated, Any

import msgspec
import trio

from keeper.common.clock import CLOCK
from keeper.common.errors import FlowkeeperError
from keeper.common.merkle import verify_proof
from keeper.common.units import ChainId, ceil_div
from keeper.contracts import selector
from keeper.contracts.leaves import quote_leaf
from keeper.contracts.quotes import OrderTerms, VotedQuote
from keeper.margin.impact import with_impact
from keeper.settings.network import ChainSpec
from keeper.trader.account.keeper_answers import NO_KEEPER, distinct_keepers
from keeper.trader.account.newest import read_venue
from keeper.trader.connection.session import Connection, ContractCall, hex_of
from keeper.web.client import request, run_sync

TIMEOUT_S = 2.0
"""The wait for all keepers together. It is short, because an order may follow."""
REUSE_S = 3.0
"""The prices are reused for this long, so that one plan asks only once."""
RETRY_S = 30.0
"""The pause before keepers are asked for prices again, if none has answered in time."""
STALE_S = 30
"""An older snapshot shows that the keeper lags, or that consensus has halted."""
SENDING_S = 12
"""The time in which the client has a quote's two transactions mined."""
MAX_ANSWER_BYTES = 1 << 17

_Positive = Annotated[int, msgspec.Meta(gt=0)]
_Unsigned = Annotated[int, msgspec.Meta(ge=0)]


class ExchangePrice(msgspec.Struct, frozen=True):
    """The price that members have agreed on for one venue's market, with its recent trades."""

    bid_e8: _Positive
    ask_e8: _Positive
    bought_uusd: _Unsigned
    sold_uusd: _Unsigned
    depth_uusd: _Positive

    def quote(self, change: int, decimals: int) -> tuple[int, int]:
        """Return the price of a signed change of a position, without its impact and with it."""
        buys = change > 0
        price_e8 = self.ask_e8 if buys else self.bid_e8
        traded_uusd = self.bought_uusd if buys else self.sold_uusd
        value_uusd = ceil_div(abs(change) * price_e8, 10 ** (decimals + 2))
        return price_e8, with_impact(price_e8, value_uusd, traded_uusd, self.depth_uusd, buys=buys)


class _Answer(msgspec.Struct, frozen=True):
    """A keeper's `/quotes`; see `NetworkQuotes`."""

    network: str
    time: int
    markets: list[dict[str, Any]]
    quote: dict[str, Any] | None = None


@dataclass(frozen=True, slots=True)
class OwnQuote:
    """The calls that fill the account's oldest order at its quote.

    Args:
        leaf: identifies the quote.
        store_votes: must come first, unless the chain has the votes already.
        fill: pays the fill fee to the account itself.
        spare_s: how long the client can wait before it must send them.
    """

    leaf: bytes
    store_votes: ContractCall | None
    fill: ContractCall
    spare_s: int


@dataclass
class _PriceMemory:
    """The last result of `exchange_prices` for each chain, and the time until which it is used."""

    results: dict[ChainId, tuple[Mapping[str, ExchangePrice] | str, float]] = field(
        default_factory=dict
    )


def exchange_prices(connection: Connection, chain: ChainSpec) -> Mapping[str, ExchangePrice] | str:
    """Return the markets that members quote from exchanges now, or why no keeper says so."""
    if not connection.spec.contracts_on(chain.id).quotes_orders:
        return {}
    results, began = connection.memory(_PriceMemory).results, CLOCK.unix()
    if chain.id not in results or began >= results[chain.id][1]:
        result = _first_prices(_ask_all(connection, chain), chain.id)
        is_silent = isinstance(result, str) and CLOCK.unix() - began > TIMEOUT_S / 2
        results[chain.id] = result, CLOCK.unix() + (RETRY_S if is_silent else REUSE_S)
    return results[chain.id][0]


def _first_prices(answers: list[_Answer | str], chain: ChainId) -> dict[str, ExchangePrice] | str:
    errors = []
    for answer in answers:
        if isinstance(answer, str):
            errors.append(answer)
        elif (age_s := abs(CLOCK.unix_s() - answer.time)) > STALE_S:
            errors.append(f"a keeper's snapshot is {age_s:,} s old")
        else:
            rows = (row for row in answer.markets if row.get("chain") == chain)
            try:
                return {
                    str(row.get("market")): msgspec.convert(row, ExchangePrice)
                    for row in rows
                    if row.get("bid_e8") is not None
                }
            except msgspec.ValidationError as error:
                errors.append(f"a keeper's prices are unusable: {error}")
    return "; ".join(dict.fromkeys(errors)) or NO_KEEPER


def own_quote(connection: Connection, chain: ChainSpec) -> OwnQuote | None:
    """Return a quote that the venue would take now, if a keeper has one."""
    if not connection.spec.contracts_on(chain.id).quotes_orders:
        return None
    for quote in _offered(_ask_all(connection, chain, connection.account)):
        with suppress(FlowkeeperError):
            if checked := _checked(connection, chain, quote):
                return checked
    return None


def _offered(answers: list[_Answer | str]) -> Iterator[VotedQuote]:
    for answer in answers:
        if not isinstance(answer, str) and answer.quote:
            with suppress(ValueError):
                yield VotedQuote.from_json(answer.quote)


def _checked(connection: Connection, chain: ChainSpec, quote: VotedQuote) -> OwnQuote | None:
    """Return the calls of a quote for the due order. Raise `RefusedError` if one would fail."""
    account, venue = connection.account, connection.address(chain, "Perps")
    _, expiry, _ = read_venue(connection, chain, "pending_order", account, 0)
    left_s = expiry - connection.clock(chain.id)
    is_due = (quote.account, OrderTerms.decode(quote.terms).expiry) == (account, expiry)
    if not is_due or left_s <= 0:
        return None
    leaf = quote_leaf(chain.id, venue, account, quote.number, quote.terms, quote.price_e8)
    fill = ContractCall(venue, quote.fill_call(chain, account).data)
    snapshots, store_votes = connection.address(chain, "Snapshots"), None
    (root,) = connection.read(chain.id, snapshots, "Snapshots", "root_of", quote.epoch, quote.view)
    if any(root):
        connection.call(chain.id, fill.to, fill.data)
    elif _are_votes_for(quote, leaf):
        store_votes = ContractCall(snapshots, quote.votes)
        connection.call(chain.id, store_votes.to, store_votes.data)
    else:
        return None
    return OwnQuote(leaf, store_votes, fill, left_s - SENDING_S)


def _are_votes_for(quote: VotedQuote, leaf: bytes) -> bool:
    """Return whether a quote's votes name its view, and a root that contains it."""
    view = (
        selector("Snapshots", "ensure_votes") + quote.epoch.to_bytes(32) + quote.view.to_bytes(32)
    )
    root = quote.votes[len(view) :][:32]
    return quote.votes.startswith(view) and verify_proof(root, leaf, quote.proof)


def _ask_all(connection: Connection, chain: ChainSpec, account: bytes = b"") -> list[_Answer | str]:
    """Return each listed keeper's answer, or why it has given none."""
    answers: dict[str, _Answer | str] = dict.fromkeys(distinct_keepers(connection.api), "")
    params = {"chain": str(chain.id), "id": account.hex()} if account else {}

    async def ask(url: str) -> None:
        answers[url] = await _ask(url, params, connection.spec.id)

    async def ask_all() -> None:
        async with trio.open_nursery() as nursery:
            for url in answers:
                nursery.start_soon(ask, url)

    if answers:
        run_sync(ask_all)
    return list(answers.values())


async def _ask(url: str, params: Mapping[str, str], network: bytes) -> _Answer | str:
    try:
        response = await request(
            "GET",
            url,
            path="/quotes",
            params=params,
            timeout_s=TIMEOUT_S,
            max_bytes=MAX_ANSWER_BYTES,
        )
    except FlowkeeperError as error:
        return str(error)
    if response.status != 200:
        return f"{response.origin} reports no quotes (HTTP {response.status})"
    try:
        answer = msgspec.json.decode(response.body, type=_Answer)
    except (msgspec.DecodeError, RecursionError) as error:
        return f"the answer of {response.origin} is unusable: {error}"
    if answer.network != hex_of(network):
        return f"{response.origin} belongs to another network"
    return answer
