"""Read a margin account from the chains' heads, and estimate its margin.

The estimate uses the keepers' margin engine with the parameters in `network.json`. It cannot see
later governance changes, bitcoin collateral, or final realised results that are not settled yet.

A `Leg` here is one collateral balance or position. An upgrade replaces a vault with a successor.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId, symbol_text
from keeper.flows.client.connection import Connection
from keeper.flows.client.errors import RefusedError
from keeper.flows.client.feed_prices import read_prices
from keeper.flows.client.final_state import FinalValues
from keeper.flows.client.reader import Head
from keeper.flows.client.rule_set import rule_set_in_force
from keeper.margin.engine import AccountMargin, Engine
from keeper.margin.feeds import FeedComparison
from keeper.margin.marks import Marks, Unpriced
from keeper.settings.network import ChainSpec
from keeper.settings.parameters import Parameters
from keeper.settings.rules import Rules, rules_of
from keeper.snapshot.clearing.outstanding import Place, free_collateral
from keeper.snapshot.objects import AccountPool, QueuePlace

MAX_VAULTS = 8
"""Bound on a chain of successor vaults; each migration takes two weeks."""


@dataclass(frozen=True, slots=True)
class Balance:
    """One token on one chain, in its smallest unit. `value_uusd` is that of the deposited part."""

    chain: ChainId
    token: str
    decimals: int
    deposited: int
    wallet: int
    value_uusd: int | None = None


@dataclass(frozen=True, slots=True)
class PerpPosition:
    """A position.

    Args:
        size: in 10**-decimals, and negative for a short.
        profit_uusd: the profit from `entry_price_e8` to `price_e8`.
        entry_price_e8: the average price, with the funding up to the position's last change.
        liquidation_price_e8: where keepers begin to liquidate the account if only this underlying
            moves. It is None if no price does that, or if a price is missing.
        funding_uusd: the funding since that change, negative if the position pays it.
        fees_uusd: the fees of opening this size and of closing it now.
        net_profit_uusd: the profit after both. The borrowing fee is paid from the balance.
    """

    chain: ChainId
    market: str
    decimals: int
    size: int
    price_e8: int
    profit_uusd: int
    notional_uusd: int = 0
    entry_price_e8: int = 0
    liquidation_price_e8: int | None = None
    funding_uusd: int = 0
    fees_uusd: int = 0
    net_profit_uusd: int | None = None


@dataclass(frozen=True, slots=True)
class UnfinalEvent:
    """An event of the account that is expected to be final in `final_in_s`.

    `kind` is "deposit", "withdrawal", "credit", "order", "trade" or "liquidation".
    """

    chain: ChainId
    kind: str
    text: str
    transaction: str
    final_in_s: int


@dataclass(frozen=True, slots=True)
class VenueState:
    """An account's unexpired credit and pending orders at one venue."""

    chain: ChainId
    credit_uusd: int
    credit_expiry: int
    pending_orders: int


@dataclass(frozen=True, slots=True)
class MarginAccountState:
    """A margin account. The margin figures are estimates, and None where a price is missing.

    `health_ppm` is also None for an account without a margin requirement. `free_collateral_uusd`
    counts each unexpired credit as fully used, as the keepers do. On `unread_chains` the final
    block's state could not be read, so the figures omit the profit or loss realised since then.
    `pools`, `deleveraging` and `warnings` are a keeper's. `cover_unknown` says why none gave them;
    gains then count at their face value.

    Keepers liquidate by `keepers_health_ppm`, which differs from `health_ppm` while events are
    `in_flight`. `keepers_health_unknown` and `in_flight_unknown` say why either could not be read.
    """

    account: bytes
    balances: tuple[Balance, ...]
    positions: tuple[PerpPosition, ...]
    venues: tuple[VenueState, ...]
    equity_uusd: int | None
    requirement_uusd: int | None
    free_collateral_uusd: int | None
    health_ppm: int | None
    unread_chains: tuple[ChainId, ...] = ()
    pools: tuple[AccountPool, ...] = ()
    deleveraging: tuple[QueuePlace, ...] = ()
    warnings: tuple[str, ...] = ()
    cover_unknown: str = ""
    keepers_health_ppm: int | None = None
    keepers_health_unknown: str = ""
    in_flight: tuple[UnfinalEvent, ...] = ()
    in_flight_unknown: str = ""

    def json(self) -> dict[str, Any]:
        """Return the values of `keeper trade account show --json`, apart from its history."""
        return asdict(self) | {
            "pools": [pool.json() for pool in self.pools],
            "deleveraging": [place.json() for place in self.deleveraging],
        }


@dataclass(frozen=True, slots=True)
class MarginInputs:
    """An account's state together with the inputs of its margin estimate."""

    state: MarginAccountState
    legs: tuple[Leg, ...]
    credits: Mapping[Place, int]
    """(chain, venue address) → the credit limit in µUSD."""
    engine: Engine
    rules: Rules
    vaults: Mapping[ChainId, Sequence[bytes]] = field(default_factory=dict)
    traded: frozenset[ChainId] = frozenset()
    """The chains on which it has a position or has ever realised a result."""
    heads: Mapping[ChainId, Head] = field(default_factory=dict)
    """Each chain's newest block before the account was read."""
    doubted: Mapping[bytes, FeedComparison] = field(default_factory=dict)
    """The feeds of each asset of the account whose price is in doubt."""

    def margin(self) -> AccountMargin | None:
        """Return the margin, or None where a price is missing."""
        try:
            return self.engine.margin(self.engine.rows(self.legs))
        except Unpriced:
            return None

    def estimated(self) -> "MarginInputs":
        """Return the inputs with the margin figures in their state."""
        if (margin := self.margin()) is None:
            return self
        state = replace(
            self.state,
            equity_uusd=margin.equity,
            requirement_uusd=margin.requirement,
            free_collateral_uusd=free_collateral(
                self.engine, self.legs, self.credits, rules=self.rules
            ),
            health_ppm=margin.health_ppm if margin.requirement else None,
        )
        return replace(self, state=state)

    def without(self, chain: ChainId, vault: bytes, asset: bytes, amount: int) -> "MarginInputs":
        """Return the inputs as they would be after a withdrawal."""
        key = (chain, vault, asset, int(LegKind.COLLATERAL))
        legs = [
            replace(leg, size=leg.size - amount) if leg.key == key else leg for leg in self.legs
        ]
        return replace(self, legs=tuple(legs))

    def shortfall(self, limits: Mapping[Place, int]) -> int:
        """Return the µUSD of collateral that is missing for these credits; 0 if unknown."""
        nonzero = {place: limit for place, limit in limits.items() if limit}
        free = free_collateral(self.engine, self.legs, nonzero, rules=self.rules)
        return max(0, -(free or 0))


def vaults(connection: Connection, chain: ChainSpec) -> list[bytes]:
    """Return a chain's vault and its successors, oldest first."""
    addresses = [connection.address(chain, "Vault")]
    while len(addresses) < MAX_VAULTS:
        try:
            successor, ready_at, _ = connection.read(chain.id, addresses[-1], "Vault", "successor")
        except RefusedError:  # a vault of the first release has no successors
            break
        if not ready_at or connection.head(chain.id).timestamp < ready_at:
            break
        addresses.append(bytes.fromhex(successor[2:]))
    return addresses


def prices(connection: Connection) -> dict[bytes, int]:
    """Return the median of the latest answers of each market's feeds, in 10**-8 USD."""
    return {market: feeds.median.price_e8 for market, feeds in compared_feeds(connection).items()}


def compared_feeds(connection: Connection) -> dict[bytes, FeedComparison]:
    """Return the comparison of each market's and token's feeds."""
    limits = parameters(connection) if connection.spec.parameters else Parameters.devnet(())
    return read_prices(connection, limits)


def parameters(connection: Connection) -> Parameters:
    """Return the parameters with which the network was founded.

    Raises:
        ConfigError: `network.json` has none.
    """
    if not connection.spec.parameters:
        raise ConfigError("network.json has no parameters", remedy="get the file that was deployed")
    return Parameters.decode(connection.spec.parameters)


def _realised_since_final(connection: Connection, chain: ChainSpec, total: int) -> int | None:
    """Return the part of a realised total that is not final and so not settled; None if unknown."""
    try:
        (final,) = FinalValues(connection, chain, connection.address(chain, "Perps")).read(
            "realised"
        )
    except (UnreachableError, ConfigError):
        return None
    return total - final


def read_account(connection: Connection) -> MarginInputs:
    """Read the account on every chain."""
    account, compared = connection.account, compared_feeds(connection)
    price_of = {market: feeds.median.price_e8 for market, feeds in compared.items()}
    legs, traded, unread = list[Leg](), set[ChainId](), list[ChainId]()
    vaults_of = {
        chain.id: vaults(connection, chain) if chain.vault else [] for chain in connection.chains
    }
    balances, positions, venues = list[Balance](), list[PerpPosition](), list[VenueState]()
    limits, funding, ages = dict[Place, int](), dict[tuple[ChainId, bytes, bytes], int](), {}
    heads = {}
    for chain in connection.chains:
        head = connection.head(chain.id)
        heads[chain.id] = head
        final = connection.head(chain.id, max(0, head.number - chain.finality_depth))
        # The margin requirement grows with the age of the final state that the keepers see.
        ages[chain.id] = head.timestamp - final.timestamp + 2
        for token in chain.tokens:
            total = 0
            for vault in vaults_of[chain.id]:
                (deposited,) = connection.read(
                    chain.id, vault, "Vault", "balance_of", account, token.address
                )
                total += deposited
                if deposited:
                    legs.append(Leg(chain.id, vault, token.asset, LegKind.COLLATERAL, deposited))
            wallet = connection.token_balance(chain.id, token)
            name = symbol_text(token.asset)
            price = price_of.get(token.asset, 0)
            value = total * price // 10 ** (token.decimals + 2) if price else None
            balances.append(Balance(chain.id, name, token.decimals, total, wallet, value))
        venue = chain.contract("Perps")
        if venue is None:
            continue
        ((limit, _, expiry, held_markets),) = read_venue(connection, chain, "credit", account)
        if limit and connection.spec.clock(head.number, head.timestamp) <= expiry:
            limits[chain.id, venue] = limit
        limit = limits.get((chain.id, venue), 0)
        pending = pending_orders(connection, chain)
        venues.append(VenueState(chain.id, limit, expiry if limit else 0, pending))
        (realised,) = read_venue(connection, chain, "realised", account)
        recent = _realised_since_final(connection, chain, realised) if realised else 0
        unread += [chain.id] if recent is None else []
        traded |= {chain.id} if held_markets or realised else set()
        markets = read_venue(connection, chain, "markets")[0] if held_markets or recent else []
        if recent:  # as for the keepers, it is a position of size 0 at the vault
            legs.append(Leg(chain.id, chain.vault, markets[0], LegKind.PERP, 0, recent))
        for at, market in enumerate(markets):
            if not held_markets >> at & 1:  # one bit for each market with a position
                continue
            # `quote` is the position's µUSD balance, and `index` its last funding index.
            ((size, quote, index),) = read_venue(connection, chain, "position", account, market)
            ((_, _, _, decimals, *_),) = read_venue(connection, chain, "market", market)
            try:
                (current,) = read_venue(connection, chain, "funding_index", market)
            except RefusedError:  # the feed is stale
                current = index
            funding[chain.id, venue, market] = current
            legs.append(Leg(chain.id, venue, market, LegKind.PERP, size, quote, index))
            price = price_of.get(market, 0)
            profit = size * price // 10 ** (decimals + 2) + quote if price else 0
            positions.append(
                PerpPosition(chain.id, symbol_text(market), decimals, size, price, profit)
            )
    rules = rules_of(rule_set_in_force(connection))
    engine = Engine(
        Marks(price_of, funding, parameters(connection).margin, ages, rules.fixed_latency)
    )
    state = MarginAccountState(
        account,
        tuple(balances),
        tuple(positions),
        tuple(venues),
        None,
        None,
        None,
        None,
        tuple(unread),
    )
    legs.sort(key=lambda leg: leg.key)
    held = {leg.market for leg in legs if leg.size}
    doubted = {name: feeds for name, feeds in compared.items() if feeds.in_doubt and name in held}
    inputs = MarginInputs(
        state, tuple(legs), limits, engine, rules, vaults_of, frozenset(traded), heads, doubted
    )
    return inputs.estimated()


def pending_orders(connection: Connection, chain: ChainSpec) -> int:
    """Return the number of the account's unfilled orders at a venue."""
    try:
        return int(read_venue(connection, chain, "waiting", connection.account)[0])
    except RefusedError:  # a venue of the first release trades at once
        return 0


def read_venue(
    connection: Connection, chain: ChainSpec, function: str, *args: object
) -> tuple[Any, ...]:
    """Return the results of a view function of a chain's venue."""
    return connection.read(chain.id, connection.address(chain, "Perps"), "Perps", function, *args)
