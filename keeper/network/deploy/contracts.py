"""Deploy a network's contracts on a chain, and register its first committee.

creation.py computes the creations. A creation that has been mined is not sent again, so an
interrupted deployment can resume. The founder keeps two rights: it registers the first committee,
once, and it is the breaker's governor, as which it sets each vault's outflow limits here.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

from keeper.bridges.known import native_symbol
from keeper.chain.evm.codec import to_hex
from keeper.chain.rpc import Rpc
from keeper.common.abi import word
from keeper.common.errors import LocalError
from keeper.common.units import ChainId, symbol
from keeper.contracts import encode_call
from keeper.contracts.releases import CURRENT_VERSION
from keeper.network.deploy.contract_calls import creation, transaction
from keeper.network.deploy.creation import (
    FILL_FEE,
    HOURLY_LIMIT_UUSD,
    MIN_BOND_WEI,
    NOBODY,
    Arguments,
    Creations,
    Delays,
    NewMarket,
    chain_creations,
    successor_creations,
)
from keeper.network.deploy.provenance import RpcCall, has_code, vault_rules
from keeper.settings.network import ChainSpec, Feed, NetworkSpec, Token
from keeper.settings.parameters import Parameters
from keeper.transactions.calls import BatchCall, MinedCall, contract_address
from keeper.venues.close_contract import CREATE2_DEPLOYER, SALT

__all__ = [
    "HOURLY_LIMIT_UUSD",
    "Delays",
    "Deployer",
    "ExistingContracts",
    "NewMarket",
    "breaker_limits",
    "deploy_chain",
    "deploy_successor",
    "install_committee",
    "listed_chain",
    "missing_calls",
    "wrapped_native",
]
_DEVNET_DELAYS = Delays()


class Deployer(Protocol):
    """One funded key on one chain."""

    @property
    def chain(self) -> ChainId:
        """The chain's id."""

    @property
    def address(self) -> bytes:
        """The key's account."""

    @property
    def rpc(self) -> Rpc:
        """The chain's endpoints."""

    async def nonce(self) -> int:
        """Return the next nonce, including pending transactions."""

    async def send(self, *calls: BatchCall) -> list[MinedCall]:
        """Send calls in order, and wait until all are mined."""


@dataclass(frozen=True, slots=True)
class ExistingContracts:
    """A chain's existing tokens, their prices (10**-8 USD) in the same order, and its feeds."""

    tokens: tuple[Token, ...]
    prices: tuple[int, ...]
    feeds: tuple[Feed, ...]


def wrapped_native(chain: ChainId, tokens: Sequence[Token]) -> bytes:
    """Return the address of the chain's wrapped native token among these, or zero."""
    asset = symbol(f"W{native_symbol(chain) or 'ETH'}")
    return next((token.address for token in tokens if token.asset == asset), NOBODY)


def listed_chain(
    chain: ChainId, existing: ExistingContracts, finality_depth: int, arguments: str
) -> ChainSpec:
    """Return a chain's part of `network.json`, without its contracts and its start block."""
    return ChainSpec(
        id=chain,
        contracts=(),
        tokens=tuple(sorted(existing.tokens, key=lambda token: token.asset)),
        feeds=tuple(sorted(existing.feeds, key=lambda feed: feed.market)),
        finality_depth=finality_depth,
        folds=True,  # keepers compact finished entries of their event index into one hash
        version=CURRENT_VERSION,
        arguments=arguments,
    )


async def deploy_chain(
    wallet: Deployer,
    network: bytes,
    parameters: Parameters,
    *,
    hub: bool,
    venue: bool,
    markets: Sequence[NewMarket],
    assets: Sequence[tuple[str, int]],
    receivers: Sequence[bytes] = (),
    delays: Delays = _DEVNET_DELAYS,
    existing: ExistingContracts | None = None,
    start_block: int | None = None,
    finality_depth: int = 2,
    sequencer: bytes = bytes(20),
    fill_fee: int = FILL_FEE,
    hourly: int = HOURLY_LIMIT_UUSD,
    min_bond: int = MIN_BOND_WEI,
    order_delay_s: int = 0,
    version: int | None = None,
) -> ChainSpec:
    """Deploy one chain's contracts and return its part of `network.json`.

    Args:
        wallet: the deployer, funded.
        network: 32-byte network id.
        parameters: the network's parameters, which set the venue's margin ratios.
        hub: whether this chain holds the bonds.
        venue: whether a Perps venue is deployed here.
        markets: perp markets with first prices.
        assets: (symbol, price in 10**-8 USD) of the tokens to make, six decimals each.
        receivers: the margin accounts that share the auctions' proceeds: the insurance fund, the
            committee, the consistency pool (for winners that execute) and the protocol.
        delays: the contracts' delays.
        existing: existing tokens and feeds to use instead of test contracts.
        start_block: the block at which an interrupted deployment began.
        finality_depth: how far below the head the chain's final block usually lies.
        sequencer: a rollup's uptime feed.
        fill_fee: µUSD that an order pays its filler.
        hourly: the vault's hourly limit per token, in µUSD.
        min_bond: the smallest bond that the hub accepts, in wei.
        order_delay_s: the venue's order delay.
        version: 6 for the previous release's contracts, with which a devnet tries an upgrade.
    """
    calls: list[BatchCall] = []
    if existing is None:
        priced = [(market.symbol, market.price_e8) for market in markets if venue]
        priced += [(symbol(text), price) for text, price in assets if hub]
        calls, existing = _test_contracts(wallet.address, await wallet.nonce(), assets, priced)
    arguments = Arguments(
        founder=wallet.address,
        delays=delays,
        venue=venue,
        markets=tuple(markets) if venue else (),
        prices={t.asset: price for t, price in zip(existing.tokens, existing.prices, strict=True)},
        hourly=hourly,
        min_bond=min_bond,
        wrapped=wrapped_native(wallet.chain, existing.tokens) if hub else NOBODY,
        sequencer=sequencer,
        fill_fee=fill_fee,
        order_delay_s=order_delay_s,
    )
    chain = listed_chain(wallet.chain, existing, finality_depth, arguments.publish())
    chain = replace(chain, version=version or chain.version)
    made = chain_creations(network, parameters, chain, hub=hub, receivers=receivers)
    chain = replace(chain, contracts=made.listed())
    sent = await wallet.send(*calls, *await _missing(wallet, chain, parameters, made))
    if start_block is None:
        start_block = min(call.block for call in sent)
    return replace(chain, start_block=start_block)


async def missing_calls(wallet: Deployer, spec: NetworkSpec) -> list[BatchCall]:
    """Return the calls of a deployment that the wallet's chain does not show, as after a reorg."""
    chain, parameters = spec.chain(wallet.chain), Parameters.decode(spec.parameters)
    if chain.version != CURRENT_VERSION:
        return []
    made = chain_creations(spec.id, parameters, chain, hub=chain.id == spec.hub)
    if made.listed() != chain.contracts:
        return []  # another release has deployed it
    return await _missing(wallet, chain, parameters, made)


async def _missing(
    wallet: Deployer, chain: ChainSpec, parameters: Parameters, made: Creations
) -> list[BatchCall]:
    creations = await _unsent(wallet, made)
    limits = breaker_limits(chain, parameters, Arguments.of(chain))
    breaker = made.by_name["Breaker"]
    if BatchCall(made.factory, breaker.call_data) in creations:
        return creations + limits
    # Each call of `breaker_limits` sets the first result of one of these, which begins as 0.
    getters: list[tuple[Any, ...]] = [("guards", chain.vault)]
    for token in chain.tokens:
        getters += [("lanes", word(token.address), False), ("outflows", word(token.address))]
    for call, getter in zip(limits, getters, strict=True):
        message = {"to": to_hex(breaker.address), "data": to_hex(encode_call("Breaker", *getter))}
        if not int((await wallet.rpc.call("eth_call", [message, "latest"]))[2:66] or "0", 16):
            creations.append(call)
    return creations


async def deploy_successor(wallet: Deployer, chain: ChainSpec, vault: bytes) -> bytes:
    """Deploy a vault with the rules of this one, unless it exists, and return its address."""
    made = successor_creations(chain, vault, await vault_rules(_rpc_of(wallet), chain, vault))
    await wallet.send(*await _unsent(wallet, made))
    return made.by_name["Vault"].address


def _rpc_of(wallet: Deployer) -> RpcCall:
    async def call(method: str, *params: object) -> Any:
        return await wallet.rpc.call(method, list(params))

    return call


async def _unsent(wallet: Deployer, made: Creations) -> list[BatchCall]:
    """Return the calls that create the factory and the contracts that do not exist yet.

    Raises:
        LocalError: the chain lacks the deterministic deployment proxy.
    """
    call, calls = _rpc_of(wallet), []
    if not await has_code(call, made.factory):
        if not await has_code(call, CREATE2_DEPLOYER):
            raise LocalError(
                f"chain {wallet.chain} lacks the deterministic deployment proxy",
                where="0x" + CREATE2_DEPLOYER.hex(),
                remedy="deploy github.com/Arachnid/deterministic-deployment-proxy there first",
            )
        calls.append(BatchCall(CREATE2_DEPLOYER, SALT + made.factory_code))
    return calls + [
        BatchCall(made.factory, contract.call_data)
        for contract in made.by_name.values()
        if not await has_code(call, contract.address)
    ]


def _test_contracts(
    deployer: bytes,
    nonce: int,
    assets: Sequence[tuple[str, int]],
    priced: Sequence[tuple[bytes, int]],
) -> tuple[list[BatchCall], ExistingContracts]:
    """Return the creations of a devnet's tokens and feeds, and the resulting contracts."""
    calls = [creation("DevToken", f"Devnet {text}", text, 6) for text, _ in assets]
    calls += [creation("DevFeed", name.rstrip(b"\0").decode(), price) for name, price in priced]
    addresses = (contract_address(deployer, nonce + at) for at in range(len(calls)))
    tokens = tuple(Token(symbol(text), next(addresses), 6) for text, _ in assets)
    feeds = tuple(Feed(name, next(addresses)) for name, _ in priced)
    return calls, ExistingContracts(tokens, tuple(price for _, price in assets), feeds)


def breaker_limits(
    chain: ChainSpec, parameters: Parameters, arguments: Arguments
) -> list[BatchCall]:
    """Return the calls that put an empty vault under the breaker's rate and outflow limits.

    The breaker calls a contract that it limits a guard, and a token bucket a lane.
    """
    limits, breaker = parameters.breakers, chain.contract("Breaker")
    calls = [transaction("Breaker", breaker, "set_guard", chain.vault, True)]
    for token in chain.tokens:
        scope = token.address.rjust(32, b"\0")
        capacity, rate, begin = (
            arguments.tokens_worth(token, micro_usd)
            for micro_usd in (limits.lane_capacity, limits.lane_rate, limits.outflow_begin)
        )
        # The outflow breaker trips if less than the retained share remains within the window. A
        # window that begins with a holding below `begin` has no limit.
        window = (limits.outflow_window_s, limits.outflow_retained_ppm)
        calls += [
            transaction("Breaker", breaker, "set_lane", scope, False, capacity, rate),
            transaction("Breaker", breaker, "set_outflow", scope, *window, begin, 0),
        ]
    return calls


async def install_committee(
    wallets: Mapping[ChainId, Deployer],
    chains: Sequence[ChainSpec],
    *,
    epoch: int,
    group_key: int,
    config: bytes,
    members: Sequence[bytes],
) -> None:
    """Register the first committee's key on every chain; the deployer can do this once."""
    for chain in chains:
        committee, first = chain.contract("Committee"), (epoch, group_key, config, members)
        factory = Creations(Arguments.of(chain).founder, salt=b"").factory
        genesis = transaction("Factory", factory, "genesis", committee, *first)
        await wallets[chain.id].send(genesis)
