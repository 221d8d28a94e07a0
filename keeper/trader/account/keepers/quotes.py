"""Ask keepers for the exchanges' prices, and for the quote of the account's oldest order.

The prices only inform a preview, so one keeper's word suffices. A quote is checked against the
venue before it is used, so that a keeper cannot make the owner pay gas for nothing.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Annotated, Any

import msgspec
import trio

from keeper.common.crypto.merkle import verify_proof
from keeper.common.errors import FlowkeeperError
from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId, ceil_div
from keeper.contracts import selector
from keeper.contracts.leaves import quote_leaf
from keeper.contracts.quotes import DueTerms, VotedQuote
from keeper.margin.impact import with_impact
from keeper.settings.network import ChainSpec
from keeper.trader.account.keepers.answers import NO_KEEPER, RETRY_S, distinct_keepers
from keeper.trader.account.newest import read_venue
from keeper.trader.connection.session import Connection, ContractCall, hex_of
from keeper.web.client import request, run_sync

TIMEOUT_S = 2.0
"""The wait for all keepers together. It is short, because an order may follow."""
REUSE_S = 3.0
"""The prices are reused for this long, so that one plan asks only once."""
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


class _QuotesAnswer(msgspec.Struct, frozen=True):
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


@dataclass(frozen=True, slots=True)
class Quoting:
    """What a keeper says about the quotes in one market. By default, they come from the feed.

    Args:
        price: the exchanges' price, if the quotes come from there.
        is_suspended: whether an order would get no quote now.
        cause: why it would get none, or why no keeper has said.
    """

    price: ExchangePrice | None = None
    is_suspended: bool = False
    cause: str = ""


@dataclass
class _QuotesMemory:
    """The last answers, the time until which they are reused, and when keepers timed out."""

    answers: Sequence[_QuotesAnswer | str] = ()
    reused_until: float = 0
    timed_out_at: dict[str, float] = field(default_factory=dict)


def read_quoting(connection: Connection, chain: ChainSpec, market: str = "") -> Quoting:
    """Return the first fresh statement of a keeper on a market, or on the venue's first one."""
    if not connection.spec.contracts_on(chain.id).quotes_orders:
        return Quoting()
    memory = connection.memory(_QuotesMemory)
    if CLOCK.unix() >= memory.reused_until:
        memory.answers = _ask_all(connection, {})
        memory.reused_until = CLOCK.unix() + REUSE_S
    errors, ages_s = [], []
    for answer in memory.answers:
        if isinstance(answer, str):
            errors.append(answer)
        elif (age_s := CLOCK.unix_s() - answer.time) > STALE_S:
            ages_s.append(age_s)
        else:
            try:
                return _quoting(answer, chain.id, market)
            except msgspec.ValidationError as error:
                errors.append(f"a keeper's prices are unusable: {error}")
    if ages_s:
        cause = f"the newest view is {min(ages_s):,} s old, so consensus may have halted"
        return Quoting(is_suspended=True, cause=cause)
    return Quoting(cause="; ".join(dict.fromkeys(errors)) or NO_KEEPER)


def _quoting(answer: _QuotesAnswer, chain: ChainId, market: str) -> Quoting:
    for row in answer.markets:
        if row.get("chain") != chain or market not in ("", row.get("market")):
            continue
        if row.get("bid_e8") is not None:
            return Quoting(msgspec.convert(row, ExchangePrice))
        if row.get("has_exchanges"):
            return Quoting(is_suspended=True, cause="the exchanges are too far from the feeds")
        break
    return Quoting()


def own_quote(connection: Connection, chain: ChainSpec) -> OwnQuote | None:
    """Return a quote that the venue would take now, if a keeper has one."""
    if not connection.spec.contracts_on(chain.id).quotes_orders:
        return None
    params = {"chain": str(chain.id), "id": connection.account.hex()}
    for quote in _offered(_ask_all(connection, params)):
        with suppress(FlowkeeperError):
            if checked := _checked(connection, chain, quote):
                return checked
    return None


def _offered(answers: list[_QuotesAnswer | str]) -> Iterator[VotedQuote]:
    for answer in answers:
        if not isinstance(answer, str) and answer.quote:
            with suppress(ValueError):
                yield VotedQuote.from_json(answer.quote)


def _checked(connection: Connection, chain: ChainSpec, quote: VotedQuote) -> OwnQuote | None:
    """Return the calls of a quote for the due order. Raise `RefusedError` if one would fail."""
    account, venue = connection.account, connection.address(chain, "Perps")
    _, expiry, _ = read_venue(connection, chain, "pending_order", account, 0)
    left_s = expiry - connection.clock(chain.id)
    is_due = (quote.account, DueTerms.decode(quote.terms).expiry) == (account, expiry)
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


def _ask_all(connection: Connection, params: Mapping[str, str]) -> list[_QuotesAnswer | str]:
    """Return each listed keeper's answer, or why it has given none.

    A keeper that has timed out is left out for a while, unless a quote needs it as the last one.
    """
    urls, began = distinct_keepers(connection.api), CLOCK.unix()
    timed_out_at = connection.memory(_QuotesMemory).timed_out_at
    answers: dict[str, _QuotesAnswer | str] = dict.fromkeys(urls, "a keeper has timed out")
    asked = [url for url in urls if not 0 <= began - timed_out_at.get(url, 0) < RETRY_S]
    asked = asked or (urls if params else [])

    async def ask(url: str) -> None:
        answers[url] = await _ask(url, params, connection.spec.id)
        if isinstance(answers[url], str) and CLOCK.unix() - began > TIMEOUT_S / 2:
            timed_out_at[url] = CLOCK.unix()

    async def ask_all() -> None:
        async with trio.open_nursery() as nursery:
            for url in asked:
                nursery.start_soon(ask, url)

    if asked:
        run_sync(ask_all)
    return list(answers.values())


async def _ask(url: str, params: Mapping[str, str], network: bytes) -> _QuotesAnswer | str:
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
        answer = msgspec.json.decode(response.body, type=_QuotesAnswer)
    except (msgspec.DecodeError, RecursionError) as error:
        return f"the answer of {response.origin} is unusable: {error}"
    if answer.network != hex_of(network):
        return f"{response.origin} belongs to another network"
    return answer
