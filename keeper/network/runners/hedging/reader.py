"""Read the hedging policy's inputs from the chains: tradable markets, credit and own tokens.

The venue on each chain is the contract `Perps`. The policy receives one `api.Venue` for each
account, chain and market, with the cost of a trade there and the value that may still be opened.

`base_view` is the policy's input as built from the snapshot, before these rows are added.
`api.Wide` is a 128-bit integer. A position is in a cooldown for a while after a rejected order.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import structlog
import trio

from keeper.chain.port import Call, Chain, Simulation
from keeper.common.abi import balance_of
from keeper.common.errors import RemoteFault
from keeper.common.units import PPM, ChainId
from keeper.contracts import decode_result, encode_call
from keeper.contracts.records.perps import MIN_CREDIT_LEFT_S
from keeper.network.runners.hedging.pending import PendingOrders, PositionKey
from keeper.settings.network import ChainSpec, NetworkSpec
from policies import api

log = structlog.get_logger(__name__)

NO_VENUE = "no own account has collateral or credit, or no venue can be read"
READ_TIMEOUT_S = 6.0
"""The time for the three requests that read one chain."""
UNUSED_CREDIT_PPM = 50_000
"""The share of the credit kept unused, because prices move before an order is filled."""
_INITIAL_MARGIN_PPM, _FEE_PPM, _MAX_FUNDING_PPM, _SKEW_SCALE = 4, 6, 8, 9
"""Field indices in the struct `Market` of Perps.vy."""


class WantedCredit(NamedTuple):
    """The µUSD of credit to keep at a venue. `expires_in_s` is 0 while the venue has less."""

    limit: int
    expires_in_s: int


class HedgeReader:
    """Reads all chains that have a venue, and keeps the latest funds, credits and errors.

    Args:
        network: the contents of network.json.
        chains: queried for venues and tokens.
        accounts: the keeper's margin accounts, each with its index among the owner's accounts.
        wallet: the address that holds the keeper's tokens on every chain.
        first_account_credit: µUSD wanted at every venue for index 0. Others keep their credit.
        orders: this keeper's pending orders.
    """

    def __init__(
        self,
        network: NetworkSpec,
        chains: Mapping[ChainId, Chain],
        accounts: Mapping[bytes, int],
        wallet: bytes,
        first_account_credit: int,
        orders: PendingOrders,
    ) -> None:
        self._network, self._chains, self._accounts = network, chains, accounts
        self._wallet, self._orders = wallet, orders
        self._first_account_credit = first_account_credit
        self._funds: dict[ChainId, list[api.Holding]] = {}
        """The wallet's tokens at each chain's last successful read."""
        self.chains_with_unknown_orders: set[ChainId] = set()
        """Chains with a pending order of unknown size, from the owner or from an earlier run."""
        self.credits: dict[tuple[bytes, ChainId], WantedCredit] = {}
        self.errors: dict[ChainId, str] = {}

    @property
    def funds(self) -> list[api.Holding]:
        """The wallet's last known tokens on all chains."""
        return [holding for holdings in self._funds.values() for holding in holdings]

    async def read(self, base_view: api.MarketView) -> list[api.Venue]:
        """Return the markets of the chains that respond, and update the funds held there.

        A chain that does not respond keeps its last known funds. Without them, the policy would
        see an exposure that does not exist and trade against it on another chain.
        """
        venues, errors = list[api.Venue](), dict[ChainId, str]()
        self.chains_with_unknown_orders = set(self._orders.unknown_on)

        async def read_one(spec: ChainSpec) -> None:
            try:
                with trio.fail_after(READ_TIMEOUT_S):
                    rows, self._funds[spec.id] = await self._read_chain(spec, base_view)
            except (RemoteFault, trio.TooSlowError) as error:
                errors[spec.id] = str(error) or f"no response within {READ_TIMEOUT_S:.0f} s"
                if spec.id not in self.errors:
                    log.warning("hedge_chain_silent", chain=spec.id, error=errors[spec.id])
            else:
                venues.extend(rows)

        async with trio.open_nursery() as readers:
            for spec in self._network.chains:
                if spec.contract("Perps") is not None and spec.id in self._chains:
                    readers.start_soon(read_one, spec)
        self.errors = errors
        return venues

    def pause_reason(self, venues: Sequence[api.Venue]) -> str:
        """Return why the exposure is unknown or nothing can be traded, or an empty string."""
        if self.chains_with_unknown_orders:
            chain = min(self.chains_with_unknown_orders)
            return (
                f"an order of unknown size is pending on chain {chain};"
                " hedging continues once it is filled or cancelled"
            )
        for chain in sorted(self.errors):
            if chain not in self._funds and self._network.chain(chain).tokens:
                return f"the funds on chain {chain} are unknown; check its endpoints"
            if self._orders.any_on(chain):
                return f"the outcome of an order on chain {chain} is unknown; check its endpoints"
        return "" if venues else NO_VENUE

    async def _read_chain(
        self, spec: ChainSpec, base_view: api.MarketView
    ) -> tuple[list[api.Venue], list[api.Holding]]:
        """Return the markets where own accounts may trade on a chain, and the tokens held there.

        Raises:
            RemoteFault: the chain does not respond.
        """
        chain, perps = self._chains[spec.id], spec.contract("Perps")
        assert perps is not None, "only chains with a venue are read"
        priced = {price.market: price.decimals for price in base_view.prices}
        head = await chain.head()
        tokens = [token for token in spec.tokens if priced.get(token.asset) == token.decimals]
        (listed,) = await chain.calls([Call(perps, encode_call("Perps", "markets"))], head.ref)
        markets = [
            symbol for symbol in _decode_or_none("markets", listed) or () if symbol in priced
        ]
        # `skew` is a market's long minus short size, and `waiting` counts unfilled orders.
        queries = [("fill_fee",), *(("market", market) for market in markets)]
        queries += [("skew", market) for market in markets]
        contracts = self._network.contracts_on(spec.id)
        losses = ("lost", "seen_loss") if contracts.credit_names_losses else ()
        for name in ("credit", "exposure", "waiting", *losses):
            queries += [(name, account) for account in self._accounts]
        reads = [Call(perps, encode_call("Perps", *query)) for query in queries]
        reads += [Call(token.address, balance_of(self._wallet)) for token in tokens]
        answers = await chain.calls(reads, head.ref)
        results = {
            query: _decode_or_none(query[0], answer)
            for query, answer in zip(queries, answers, strict=False)
        }
        funds = [
            api.Holding(spec.id, token.asset, api.Wide(int.from_bytes(answer.output[:32], "big")))
            for token, answer in zip(tokens, answers[len(queries) :], strict=True)
            if answer.ok
        ]
        accounts_in_view = {account.account for account in base_view.accounts}
        head_age_ms = max(0, base_view.now_ms - head.timestamp * 1000)
        rows = []
        for account, index in self._accounts.items():
            if results["credit", account] is None:
                continue
            limit, _nonce, expiry_s, *_ = results["credit", account]
            if contracts.delays_orders and not contracts.quotes_orders:
                # The venue refuses openings from then on.
                expiry_s = max(0, expiry_s - MIN_CREDIT_LEFT_S)
            lost, seen_loss = (results.get((name, account)) or 0 for name in ("lost", "seen_loss"))
            limit_left = limit - (lost - seen_loss)
            if wanted := max(limit, 0 if index else self._first_account_credit):
                expires_in_s = expiry_s - head.timestamp if limit == wanted else 0
                self.credits[account, spec.id] = WantedCredit(wanted, expires_in_s)
            if not (limit or account in accounts_in_view):
                continue
            if results["waiting", account] and not self._orders.has_unfilled(account, spec.id):
                self.chains_with_unknown_orders.add(spec.id)
            for market in markets:
                terms, skew = results["market", market], results["skew", market]
                if terms is None or skew is None:
                    continue
                position = PositionKey(account, spec.id, market)
                free_credit = self._free_credit(position, limit_left, results["exposure", account])
                scale = terms[_SKEW_SCALE]
                rows.append(
                    api.Venue(
                        account=account,
                        chain=spec.id,
                        venue=perps,
                        market=market,
                        room=free_credit * PPM // (terms[_INITIAL_MARGIN_PPM] + terms[_FEE_PPM]),
                        until_ms=expiry_s * 1000,
                        fee_ppm=terms[_FEE_PPM],
                        fee_fixed=results["fill_fee",] or 0,
                        funding_ppm=terms[_MAX_FUNDING_PPM]
                        * max(-scale, min(scale, skew))
                        // scale,
                        latency_ms=max(self._orders.latency_ms(position), head_age_ms),
                        waiting=api.Wide(self._orders.net_size(position)),
                    )
                )
        return rows, funds

    def _free_credit(
        self, position: PositionKey, limit: int, exposure: Sequence[int] | None
    ) -> int:
        """Return the µUSD of a credit that a new order may use as margin; 0 in a cooldown."""
        if exposure is None or self._orders.in_cooldown(position):
            return 0
        initial_margin, _maintenance_margin, unrealised_profit, *_ = exposure
        usable = limit * (PPM - UNUSED_CREDIT_PPM) // PPM
        return max(0, usable - initial_margin + min(0, unrealised_profit))


def _decode_or_none(name: str, result: Simulation) -> Any:
    """Decode a venue call's result, or return None if it reverted, as on a stale price."""
    if not result.ok or not result.output:
        return None
    return decode_result("Perps", name, result.output)[0]
