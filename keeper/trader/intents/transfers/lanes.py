"""Load the bridges that a trader can use, and price a transfer over them."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from keeper.bridges import known
from keeper.bridges.across.lane import Across
from keeper.bridges.cctp.lane import Cctp
from keeper.bridges.port import AttestedBridge, Bridge, Crossing
from keeper.bridges.quotes import RouteQuote, check_routes
from keeper.bridges.settings import bridges_of
from keeper.chain.evm import codec
from keeper.chain.gas_estimates import CallKind
from keeper.common.bridge_class import BridgeClass
from keeper.common.errors import ConfigError
from keeper.common.storage.files import parse_toml, read_text
from keeper.common.units import PPM, WEI_PRICE_PER_MICRO_USD, ChainId, ceil_div, symbol, symbol_text
from keeper.settings.network import Token
from keeper.trader.connection import waits
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.trader.vault.balances import amount_text

BridgeSections = Mapping[str, Mapping[str, Any]]
"""The `[bridges.NAME]` sections of a TOML file, by name."""


@dataclass(frozen=True, slots=True)
class NamedBridge:
    """A configured bridge. `mode` is ":fast" or ":standard" for CCTP, and otherwise empty."""

    section_name: str
    mode: str
    section: Mapping[str, Any] = field(repr=False)
    bridge: Bridge

    @property
    def name(self) -> str:
        """The route's name in a plan."""
        return self.section_name + self.mode

    def is_named(self, via: str) -> bool:
        """Return whether `--via` names its section or its kind, with or without the mode."""
        return via.removesuffix(self.mode) in (self.section_name.lower(), self.bridge.name)


def named_bridges(sections: BridgeSections, where: str) -> list[NamedBridge]:
    """Return the bridges of some sections. Their quotes have no reserve for a crash."""
    named = []
    for name, bridge in zip(sorted(sections), bridges_of(sections, bytes(32), where), strict=True):
        modes: dict[str, Bridge] = {"": bridge}
        if isinstance(bridge, Cctp):
            modes = {":fast": bridge.in_mode(fast=True), ":standard": bridge.in_mode(fast=False)}
        elif isinstance(bridge, Across):
            modes = {"": bridge.without_reserve()}
        named += [NamedBridge(name, mode, sections[name], modes[mode]) for mode in modes]
    return named


def load_bridges(
    given: str | Path | BridgeSections | None, folder: Path, chains: Sequence[ChainId]
) -> list[NamedBridge]:
    """Return the given bridges, or those of a folder's bridges.toml, or the built-in ones.

    Raises:
        ConfigError: the file cannot be read, or a section is invalid.
    """
    if isinstance(given, Mapping):
        return named_bridges(given, "bridges")
    path = Path(given).expanduser() if given else folder / "bridges.toml"
    if given or path.exists():
        return named_bridges(_read_sections(path), str(path))
    sections = {
        known.section_name(kind, asset): known.section(kind, asset, joined)
        for kind, assets in known.ASSETS.items()
        for asset in assets
        if len(joined := known.supported(kind, asset, chains)) > 1
    }
    return named_bridges(sections, "known.toml")


def _read_sections(path: Path) -> BridgeSections:
    try:
        sections = parse_toml(read_text(path)).get("bridges")
    except (OSError, ValueError) as error:
        raise ConfigError(f"cannot read the bridges: {error}", where=str(path)) from None
    if not isinstance(sections, dict) or not all(type(row) is dict for row in sections.values()):
        raise ConfigError(
            "the file must have sections named [bridges.NAME]",
            where=str(path),
            remedy="docs/how-to/configure-bridges.md shows a section",
        )
    return sections


@dataclass(frozen=True, slots=True)
class BridgeOffer:
    """The current price of a transfer. If `quote.reason` is set, the figures are 0.

    Args:
        quote: the bridge's terms.
        input_amount: the tokens that leave the wallet.
        seconds: the expected time until they arrive.
        fee_uusd: the bridge's fee, in the token and in the native token.
        send_uusd, claim_uusd: the gas on the origin, and on the destination.
    """

    quote: RouteQuote
    input_amount: int = 0
    seconds: int = 0
    fee_uusd: int = 0
    send_uusd: int = 0
    claim_uusd: int = 0

    @property
    def cost_uusd(self) -> int:
        """The fees and all gas."""
        return self.fee_uusd + self.send_uusd + self.claim_uusd


@dataclass
class TransferPricer:
    """Prices transfers in µUSD at one moment. `prices` are those of the network's feeds."""

    connection: Connection
    prices: Mapping[bytes, int]
    _gas: dict[ChainId, tuple[int, bool]] = field(default_factory=dict)

    def price(self, token: Token) -> int:
        """Return a token's price in 10**-8 USD.

        Raises:
            RefusedError: the token has no price.
        """
        if token.asset not in self.prices:
            raise RefusedError(
                f"{symbol_text(token.asset)} has no price", remedy="try again when its feed works"
            )
        return self.prices[token.asset]

    def value(self, amount: int, token: Token) -> int:
        """Return the value of an amount, rounded up."""
        return ceil_div(amount * self.price(token), 10 ** (token.decimals + 2))

    def native_value(self, chain: ChainId, wei: int) -> int:
        """Return the value of a chain's native token, or 0 if the network has no price for it."""
        name = known.native_symbol(chain) or "ETH"
        price_e8 = self.prices.get(symbol(f"{name}-USD")) or self.prices.get(symbol(f"W{name}"), 0)
        return ceil_div(wei * price_e8, WEI_PRICE_PER_MICRO_USD)

    def gas(self, chain: ChainId, *calls: CallKind) -> int:
        """Return the expected cost of some calls."""
        if chain not in self._gas:
            price = self.connection.request(chain, "eth_gasPrice", decode=codec.quantity)
            self._gas[chain] = price, self.connection.head(chain).amsterdam
        price, amsterdam = self._gas[chain]
        return self.native_value(chain, price * sum(call.measured(amsterdam) for call in calls))

    def offers(
        self, routes: Sequence[tuple[NamedBridge, Crossing]], amount: int
    ) -> list[BridgeOffer]:
        """Return each route's offer to deliver an amount."""
        connection = self.connection
        with_fee = amount + amount // 200  # a quote must also cover the fee, which is still unknown
        requests = [(named.bridge, crossing, with_fee) for named, crossing in routes]
        quotes = connection.run_on_all(
            lambda chains: check_routes(chains, requests, connection.owner)
        )
        return [
            self._offer(named, quote, amount)
            for (named, _), quote in zip(routes, quotes, strict=True)
        ]

    def _offer(self, named: NamedBridge, quote: RouteQuote, amount: int) -> BridgeOffer:
        if quote.plain and not quote.terms.unwraps:  # wrapped ether arrives through a call
            quote = quote.plain
        connection, crossing, terms = self.connection, quote.crossing, quote.terms
        origin, destination = crossing.origin, crossing.destination
        asset = symbol_text(crossing.asset)
        token = connection.token(connection.chain(origin), asset)
        for chain, carried in ((origin, quote.token_in), (destination, quote.token_out)):
            if carried != connection.token(connection.chain(chain), asset).address:
                quote = quote.unusable(f"its token on chain {chain} is not the network's")
        input_amount = ceil_div((amount + terms.fee_fixed) * PPM, max(PPM - terms.fee_ppm, 1))
        native_fee = self.native_value(origin, terms.value)
        if input_amount > quote.capacity:
            quote = quote.unusable(f"it takes at most {amount_text(quote.capacity, token)}")
        if input_amount < quote.min_amount:
            quote = quote.unusable(f"it takes at least {amount_text(quote.min_amount, token)}")
        if terms.value and not native_fee:
            quote = quote.unusable("its fee is in the native token, which has no price")
        if quote.reason:
            return BridgeOffer(quote)
        needs_claim = isinstance(quote.bridge, AttestedBridge)
        return BridgeOffer(
            quote,
            input_amount,
            self._seconds(named, quote),
            self.value(input_amount - amount, token) + native_fee,
            self.gas(origin, CallKind.APPROVAL, CallKind.BRIDGE_SEND),
            self.gas(destination, CallKind.BRIDGE_DELIVERY) if needs_claim else 0,
        )

    def _seconds(self, named: NamedBridge, quote: RouteQuote) -> int:
        """Return a quote's time, corrected by the origin's finality if the bridge waits for it."""
        origin, bridge = quote.crossing.origin, named.bridge
        if named.mode == ":standard" and known.cctp_domain(origin) is None:
            return waits.waits_on(self.connection, origin).final_s + bridge.timing.p95_ms // 1000
        if (
            named.mode == ":standard"
            or bridge.name == "ccip"
            or bridge.security is BridgeClass.BONDED
        ):
            return max(quote.seconds, waits.waits_on(self.connection, origin).final_s)
        return quote.seconds
