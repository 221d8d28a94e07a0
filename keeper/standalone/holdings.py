"""Read the balances of the keeper's accounts on each chain, and how much gas each needs.

This serves `keeper wallet`, also in a member, which loads the guard only if it has one.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING

import trio

from keeper.bridges import known
from keeper.bridges.ccip.lane import Ccip
from keeper.bridges.hyperlane.lane import Hyperlane
from keeper.bridges.port import Bridge
from keeper.bridges.quotes import amount_text
from keeper.bridges.settings import bridges_of_home
from keeper.chain.evm.client import EvmChain
from keeper.chain.gas_estimates import CallKind, GasEstimates
from keeper.chain.port import Call, Fees
from keeper.common.abi import balance_of, calldata, decode_output
from keeper.common.amounts import approx_dollars
from keeper.common.chains.facts import FACTS, crash_fee
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.formatting import round_up
from keeper.common.hex_input import read_address
from keeper.common.storage.store import Store
from keeper.common.text import printable
from keeper.common.units import ChainId
from keeper.node.monitoring import gas_balance
from keeper.node.wallet_token import WalletToken
from keeper.settings import network
from keeper.settings.config import Config
from keeper.transactions.ledger import TransactionLedger, stored_gas_estimates
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from keeper.transactions.sessions.session import Session
from keeper.transactions.signing.accounts import ACCOUNT_NAMES
from keeper.venues.kinds import kind_of
from keeper.venues.loans.gas_reserve import GasNeed, rescue_gas, transfer_gas
from keeper.venues.loans.protocols import lending_protocol
from keeper.venues.port import outputs

if TYPE_CHECKING:
    from keeper.guard.orders.model import Order
    from keeper.guard.rescue import Rescue

ROLE_BY_ACCOUNT_NAME = {name: role for role, name in ACCOUNT_NAMES.items()}
RESERVE_ACTIONS = 10
"""The recommended balance of an account that liquidates or votes pays for this many of its most
expensive actions, above the balance at which the keeper raises an alert."""


@dataclass(frozen=True, slots=True)
class AccountBalances:
    """One account on one chain.

    Args:
        name, address, chain: the account and the chain.
        native: its balance of the native token, in wei.
        tokens: its balances of the tokens that it holds.
        purpose: why it needs gas here; empty if it does not.
        recommended: the gas balance for that purpose, in wei. It allows for the fees of a crash.
        error: why the chain could not be read.
        incoming: the guard's transfers to this chain that were not seen to arrive, in µUSD.
        unsent: the part of `incoming` that is not known to have left its origin.
    """

    name: str
    address: bytes
    chain: ChainId
    native: int = 0
    tokens: tuple[tuple[WalletToken, int], ...] = ()
    purpose: str = ""
    recommended: int = 0
    error: str = ""
    incoming: int = 0
    unsent: int = 0

    @property
    def shortfall(self) -> int:
        """Wei missing from the recommended gas balance, rounded up."""
        return round_up(max(self.recommended - self.native, 0))

    @property
    def incoming_text(self) -> str:
        """A warning about the funds that are still in a bridge."""
        return _incoming_text(self.chain, self.incoming, self.unsent)

    @property
    def tokens_text(self) -> str:
        """The token balances for a table."""
        return ", ".join(
            f"{amount_text(n, token.decimals)} {token.symbol}" for token, n in self.tokens
        )


@dataclass(slots=True)
class _GuardUse:
    """The guarded venues, those with an order, and the µUSD on their way to each chain."""

    venues: set[str] = field(default_factory=set)
    with_orders: set[str] = field(default_factory=set)
    orders: list[Order] = field(default_factory=list)
    vault_gas: Counter[ChainId] = field(default_factory=Counter)
    deposit_tokens: set[tuple[ChainId, bytes]] = field(default_factory=set)
    """The tokens that the guard can deposit at an exchange."""
    incoming: Counter[ChainId] = field(default_factory=Counter)
    unsent: Counter[ChainId] = field(default_factory=Counter)
    accounts: Counter[str] = field(default_factory=Counter)
    """The number of guarded accounts at each venue."""


def account_name(text: str) -> str:
    """Return the name of an account, given that name or the name of its sender role.

    Raises:
        ConfigError: the keeper has no such account.
    """
    for name, role in ROLE_BY_ACCOUNT_NAME.items():
        if text.strip().lower() in (name, role.value):
            return name
    raise ConfigError(
        f"the keeper has no account {text!r}",
        where="--account",
        remedy=f"use {', '.join(ROLE_BY_ACCOUNT_NAME)}",
    )


async def read_holdings(
    session: Session,
    settings: Config,
    accounts: Mapping[str, bytes],
    chains: Sequence[ChainId],
    extra_tokens: Sequence[bytes] = (),
) -> list[AccountBalances]:
    """Return each account's holding on each chain. A chain that fails does not hide the others."""
    guard = _read_guard(settings)
    tokens = {chain: [*_configured_tokens(settings, chain), *extra_tokens] for chain in chains}
    estimates = stored_gas_estimates(settings.store_file)
    by_chain: dict[ChainId, list[AccountBalances]] = {}

    async def read(client: EvmChain) -> None:
        try:
            by_chain[client.id] = await session.read(
                client.id,
                lambda on: _read_chain(settings, on, accounts, tokens[on.id], guard, estimates),
            )
        except RemoteFault as fault:
            by_chain[client.id] = [
                AccountBalances(*pair, client.id, error=fault.detail or str(fault))
                for pair in accounts.items()
            ]

    clients = session.chains(chains)
    async with trio.open_nursery() as nursery:
        for client in clients.values():
            nursery.start_soon(read, client)
    return [holding for chain in chains for holding in by_chain[chain]]


def bridge_warnings(settings: Config, account: bytes) -> list[str]:
    """Return a warning for each chain to which a guarded account's funds are on their way."""
    use = _read_guard(settings, account)
    return [_incoming_text(at, amount, use.unsent[at]) for at, amount in use.incoming.items()]


def _incoming_text(chain: ChainId, incoming: int, unsent: int) -> str:
    where = "waits to be sent over" if unsent == incoming else "is still in"
    return (
        f"{approx_dollars(incoming)} {where} a bridge to {known.chain_name(chain)}."
        " Keep `keeper run` running in live mode, with gas there, until it arrives."
    )


def _read_guard(settings: Config, transfers_of: bytes = b"") -> _GuardUse:
    """Read `guard.db`; with an account's key, only that account's transfers count."""
    use, path = _GuardUse(), settings.home / "guard.db"
    if not path.exists():
        return use
    from keeper.guard.inspection import open_ledger
    from keeper.guard.rescue import RescueState
    from keeper.guard.setup.routes import routes_to_exchange
    from keeper.guard.store import GuardStore

    with closing(GuardStore(Store(path, read_only=True))) as store, ExitStack() as stack:
        ledger, orders = open_ledger(settings, stack), store.orders()
        for rescue in store.rescues():
            if (
                rescue.state is RescueState.OPEN
                and rescue.crossing
                and transfers_of in (b"", rescue.account)
                and not (rescue.delivered or rescue.returned)
            ):
                use.incoming[rescue.crossing.destination] += rescue.amount
                if rescue.sends and not _has_left(rescue, ledger):
                    use.unsent[rescue.crossing.destination] += rescue.amount
        signed = store.signed_orders()
        use.orders = [one.order for group in signed.values() for one in group]
        for account in store.guarded_accounts():
            use.venues.add(account.venue)
            use.accounts[account.venue] += 1
            with suppress(ConfigError, ValueError):  # `keeper doctor` reports a malformed section
                routes = routes_to_exchange(settings, account)
                use.deposit_tokens |= {(route.origin, route.token) for route in routes}
            if account.key in orders or account.key in signed:
                use.with_orders.add(account.venue)
    return use


def _has_left(transfer: Rescue, ledger: TransactionLedger) -> bool:
    task = ledger.task(transfer.key(len(transfer.sends) - 1))
    return bool(transfer.departure or (task and task.outcome.succeeded))


def _configured_tokens(settings: Config, chain: ChainId) -> list[bytes]:
    """Return the built-in tokens and those that a bridge, a venue or the network names."""
    addresses = list(known.tokens(chain).values())
    for bridge in bridges_of_home(settings):
        addresses += [
            bridge.tokens(crossing)[0]
            for crossing in bridge.crossings()
            if crossing.origin == chain
        ]
    for row in settings.venues.values():
        venue_tokens = row.get("tokens")
        # `coin` is the token with the native token's price, and `dollar` is a stablecoin.
        texts = [
            row.get("coin"),
            row.get("dollar"),
            *(venue_tokens.values() if isinstance(venue_tokens, dict) else ()),
        ]
        for text in texts if row.get("chain") == chain else ():
            with suppress(ValueError):  # `coin` may be a symbol
                addresses.append(read_address(str(text)))
    if settings.network_file.exists():
        for spec in network.load(settings.network_file).chains:
            addresses += [token.address for token in spec.tokens if spec.id == chain]
    return addresses


async def _venue_tokens(settings: Config, client: EvmChain, guarded: set[str]) -> list[bytes]:
    """Return the tokens of the chain's lending venues."""
    tokens: list[bytes] = []
    for name, row in settings.venues.items():
        with suppress(KeyError, ValueError):  # `keeper doctor` reports a malformed section
            kind = str(row.get("kind"))
            if row.get("chain") == client.id and (protocol := lending_protocol(kind)):
                ids = [bytes.fromhex(key[-64:]) for key in guarded if key.startswith(f"{name}/")]
                tokens += await protocol.tokens(kind_of(kind).parse(client.id, row), client, ids)
    return tokens


async def _read_chain(
    settings: Config,
    client: EvmChain,
    accounts: Mapping[str, bytes],
    tokens: Sequence[bytes],
    guard: _GuardUse,
    estimates: GasEstimates,
) -> list[AccountBalances]:
    at = (await client.head()).ref
    tokens = [*tokens, *(token for chain, token in guard.deposit_tokens if chain == client.id)]
    tokens = list(dict.fromkeys([*tokens, *await _venue_tokens(settings, client, guard.venues)]))
    queries = [calldata("symbol()"), calldata("decimals()"), *map(balance_of, accounts.values())]
    reads = [Call(token, data) for token in tokens for data in queries]
    replies = await outputs(client, reads, at) if reads else []
    token_balances: dict[str, list[tuple[WalletToken, int]]] = {name: [] for name in accounts}
    for index, token in enumerate(tokens):
        symbol, *numbers = replies[index * len(queries) : (index + 1) * len(queries)]
        decimals, *balances = (int.from_bytes(number[:32], "big") for number in numbers)
        name = known.token_symbol(client.id, token) or _symbol(symbol) or "0x" + token.hex()
        for owner, balance in zip(accounts, balances, strict=True):
            if balance:
                token_balances[owner].append(
                    (WalletToken(token, name, min(decimals, 255)), balance)
                )
    natives, fees = await client.balances(list(accounts.values())), await client.fees()
    estimates.observe(client.id, fees.amsterdam)  # whether the Amsterdam fork's gas costs apply
    if guard.orders:
        from keeper.guard.orders.funding.vault_gas import vault_gas

        guard.vault_gas[client.id] = await vault_gas(client, guard.orders)
    holdings = []
    for (name, account), native in zip(accounts.items(), natives, strict=True):
        holding = AccountBalances(name, account, client.id, native, tuple(token_balances[name]))
        if name == "guard":
            holding = replace(
                holding, incoming=guard.incoming[client.id], unsent=guard.unsent[client.id]
            )
        purpose, wei = _gas_need(settings, holding, guard, estimates, fees)
        holdings.append(replace(holding, purpose=purpose, recommended=round_up(wei)))
    return holdings


def _symbol(reply: bytes) -> str:
    try:
        return printable(decode_output(("string",), reply)[0][:32])
    except ValueError:
        return ""


def _prepaid_delivery(bridges: Sequence[Bridge], origin: ChainId, estimates: GasEstimates) -> int:
    """Return the most wei that a bridge charges in a crash for gas in the same native token."""
    destinations = {
        crossing.destination
        for bridge in bridges
        for crossing in bridge.crossings()
        if isinstance(bridge, Ccip | Hyperlane)
        and crossing.origin == origin
        and known.native_symbol(crossing.destination) == known.native_symbol(origin)
    }
    delivery = CallKind.BRIDGE_DELIVERY
    return max(
        (estimates.largest(to, delivery) * crash_fee(to, 0) for to in destinations), default=0
    )


def _gas_need(
    settings: Config,
    holding: AccountBalances,
    guard: _GuardUse,
    estimates: GasEstimates,
    fees: Fees,
) -> tuple[str, int]:
    """Return why an account needs gas on a chain, and the recommended balance in wei."""
    chain, price = holding.chain, fees.base + fees.tip
    local_venues = {name: row for name, row in settings.venues.items() if row.get("chain") == chain}
    gas = partial(estimates.largest, chain)
    minimum = gas_balance.minimum_balance(chain, 2 * fees.base + fees.tip, gas())

    def cost(actions: int, units: int) -> int:
        return actions * (units * price + fees.rollup_fee(units))

    def in_a_crash(units: int, prepaid: int = 0, loans: int = 1) -> int:
        extra = fees.rollup_fee(units)
        return GasNeed(chain, holding.native, units, price, extra, prepaid, loans).advised_wei

    def is_local(venues: set[str]) -> bool:
        return any(venue.partition("/")[0] in local_venues for venue in venues)

    if holding.name == "guard" and guard.venues:
        bridges = bridges_of_home(settings)
        prepaid = _prepaid_delivery(bridges, chain, estimates)
        crossings = [one for bridge in bridges for one in bridge.crossings()]
        if is_local(guard.venues):
            delivers = any(crossing.destination == chain for crossing in crossings)
            units = rescue_gas(
                estimates, chain, delivers=delivers, unwinds=is_local(guard.with_orders)
            )
            units += guard.vault_gas[chain]
            loans = sum(count for venue, count in guard.accounts.items() if is_local({venue}))
            return "rescues", max(in_a_crash(units, prepaid, loans), minimum)
        ordered = any(order.terms.chain == chain for order in guard.orders)
        deposits = any((chain, one.address) in guard.deposit_tokens for one, _ in holding.tokens)
        if ordered or deposits or any(crossing.origin == chain for crossing in crossings):
            units = transfer_gas(estimates, chain, ordered=ordered) + guard.vault_gas[chain]
            wei = in_a_crash(units, prepaid, guard.accounts.total())
            return "sending funds over a bridge", max(wei, minimum)
    if holding.incoming:
        return "delivering a transfer", cost(RESERVE_ACTIONS, gas(CallKind.BRIDGE_DELIVERY))
    duties = max(minimum + cost(RESERVE_ACTIONS, gas()), in_a_crash(gas()) * (chain in FACTS))
    liquidates = (
        holding.name == "operator"
        and settings.modes.get("liquidation") != "off"
        and any(row.get("liquidate", True) for row in local_venues.values())
    )
    if liquidates and chain in FACTS:  # in a crash, all the acts that can be pending are
        need = GasNeed(chain, holding.native, gas(), price, fees.rollup_fee(gas()))
        duties = max(duties, MAX_IN_FLIGHT * need.crash_wei)
    if holding.name == "operator" and local_venues:
        from keeper.liquidator.scores import stored_gas_wei

        # A node demands about twice a pending transaction's fee in advance.
        duties += 2 * stored_gas_wei(settings.store_file, local_venues)
    if not settings.standalone:
        return "network duties", duties
    if liquidates:
        return "liquidations", duties
    if holding.name == "operator" and local_venues and settings.guard.serve_published:
        return "published orders", max(
            duties, in_a_crash(rescue_gas(estimates, chain, unwinds=True))
        )
    if holding.tokens:  # a node requires the gas limit at twice the base fee in advance
        return "withdrawing its tokens", cost(4 * len(holding.tokens), gas(CallKind.TOKEN_TRANSFER))
    return "", 0
