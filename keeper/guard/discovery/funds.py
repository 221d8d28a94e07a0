"""Find what an owner holds: tokens, deposits at Aave (aTokens) and ERC-4626 shares.

No contract lists an owner's vaults. They come from Morpho's public list, from the `Deposit` events
of the owner's own transactions if an endpoint allows that query, and from the user.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import partial

from keeper.bridges import known
from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Call, Log
from keeper.common.abi import calldata
from keeper.common.errors import RemoteFault
from keeper.common.hashing import type_hash
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.guard.orders.reads import vault_v2_read
from keeper.transactions.receiver import is_contract_code
from keeper.transactions.sessions.session import Session
from keeper.venues import morpho_api
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.aave_v3.calls import first_word
from keeper.venues.aave_v3.reserves import read_reserves
from keeper.venues.loans.market import read_outputs
from keeper.venues.loans.position import TokenPosition
from keeper.venues.loans.search import (
    Section,
    code_at,
    known_name,
    logs_about,
    noting,
    on_each_chain,
    venues_on,
)
from keeper.venues.pricing import MAX_DECIMALS, bounded_price
from keeper.venues.settings import venues_of
from keeper.venues.tokens import balance_read, decode_symbol, price_read, symbol_read
from keeper.venues.underlyings import underlying_of

MAX_DEPOSITS = 20
"""The newest deposits whose vaults are read. Anyone can emit such events, and each costs a call."""
_DEPOSIT_TOPIC = type_hash("Deposit(address,address,uint256,uint256)")


class FundsKind(StrEnum):
    """How an owner holds an asset."""

    TOKEN = "token"
    NATIVE = "native"
    A_TOKEN = "aToken"
    VAULT = "vault"


@dataclass(frozen=True, slots=True)
class OwnerFunds:
    """One balance of an owner.

    Args:
        chain, kind: where and how it is held.
        token, symbol, balance: what the owner holds and would approve.
        asset: the underlying token, with the amount that the balance is worth. Its price is 0 if
            no oracle knows it.
        available: the part of that amount which can be withdrawn now; all of it in a Morpho
            Vault V2, which does not report that.
        pool: the Aave pool of an aToken.
        is_collateral: the aToken is enabled as collateral of a loan.
        priced_by: the Aave pools whose oracles have a price of the asset.
        may_be_gift: nothing shows that the owner chose this vault. Anyone can create a vault,
            send its shares, and make them worthless later.
    """

    chain: ChainId
    kind: FundsKind
    token: bytes
    symbol: str
    balance: int
    asset: TokenPosition
    available: int
    pool: bytes = b""
    is_collateral: bool = False
    priced_by: tuple[bytes, ...] = ()
    may_be_gift: bool = False

    @property
    def value(self) -> int:
        """The µUSD that can be withdrawn now."""
        return self.asset.value_of(self.available)


@dataclass(slots=True)
class FoundFunds:
    """An owner's funds.

    Args:
        funds: the most valuable first. Tokens of which the owner has none are included.
        is_contract: whether the owner is a contract wallet, for each chain that answered.
        failures: why a chain or a part of it was not read.
    """

    funds: list[OwnerFunds] = field(default_factory=list)
    is_contract: dict[ChainId, bool] = field(default_factory=dict)
    failures: dict[str, str] = field(default_factory=dict)


async def is_contract_wallet(chain: EvmChain, owner: bytes) -> bool:
    """Return whether an address is a contract, such as a Safe, and has no key of its own."""
    return is_contract_code(await code_at(chain, owner))


async def wallet_owners(chain: EvmChain, wallet: bytes) -> list[bytes]:
    """Return the owners that a Safe or a proxy such as DSProxy reports; none for other accounts."""
    reads = [Call(wallet, calldata(function)) for function in ("getOwners()", "owner()")]
    several, single = await read_outputs(chain, reads)
    words = several[64:] or single[:32]  # an array begins with its offset and its length
    owners = [words[start + 12 : start + 32] for start in range(0, len(words) - 31, 32)]
    return list(filter(any, owners))


async def find_funds(
    session: Session,
    sections: Mapping[str, Section],
    owner: bytes,
    named: Mapping[ChainId, Collection[bytes]],
    dollars: Collection[tuple[ChainId, bytes]] = (),
    earlier: Collection[tuple[ChainId, bytes]] = (),
    *,
    in_events: bool = True,
) -> FoundFunds:
    """Return an owner's funds.

    `named` has further tokens or vaults to read on each chain. Those among `dollars` count as one
    dollar if no oracle has their price, as the built-in stablecoins do. `earlier` has the vaults of
    the owner's orders, which may be gifts like those that Morpho's API lists. Without
    `in_events`, no vault is searched in past events.
    """
    found = FoundFunds()

    async def search(chain: EvmChain) -> None:
        def step[T](read: Callable[..., Awaitable[T]], *arguments: object) -> Awaitable[T]:
            return session.read(chain.id, lambda _: read(chain, *arguments))

        found.is_contract[chain.id] = await step(is_contract_wallet, owner)
        tokens, deposits, pools = [*known.tokens(chain.id).values(), *named[chain.id]], [], []
        ordered = [vault for place, vault in earlier if place == chain.id]
        listed: list[bytes] = []
        for name, row in (await step(venues_on, sections)).items():
            if row.get("kind") == "aave_v3":
                with noting(found.failures, name):
                    spec = venues_of({name: row}, "keeper.toml")[0].parsed
                    pool = await step(read_reserves, spec.market, spec.tokens)
                    deposits += await step(_aave_deposits, pool, owner)
                    tokens += [reserve.token for reserve in pool.reserves]
                    pools.append(pool)
            elif row.get("kind") == "morpho_blue" and known_name(row):
                with noting(found.failures, f"Morpho's vaults on {known.chain_name(chain.id)}"):
                    fetch = partial(morpho_api.list_vaults, morpho_api.MORPHO_API, chain.id)
                    listed += await session.step(fetch)
        with noting(found.failures, part := f"other vaults on {known.chain_name(chain.id)}"):
            logs = await logs_about(session, chain, _DEPOSIT_TOPIC, owner) if in_events else ()
            for log in list({log.address: log for log in logs}.values())[-MAX_DEPOSITS:]:
                with noting(found.failures, part):
                    if await step(_is_own, log, owner):
                        tokens.append(log.address)
        a_tokens = {deposit.token for deposit in deposits}
        others = [one for one in dict.fromkeys(tokens + ordered + listed) if one not in a_tokens]
        held = deposits + [
            replace(funds, may_be_gift=funds.token not in tokens)
            for funds in await step(_balances, others, owner, {*listed} - {*tokens, *ordered})
        ]
        found.funds += await step(_described, held, pools, dollars)

    await on_each_chain(session.chains(), search, found.failures)
    found.funds.sort(key=lambda funds: (-funds.value, funds.chain, funds.token))
    return found


def _undescribed(token: bytes, amount: int) -> TokenPosition:
    return TokenPosition(token, "", 0, amount, 0)


async def _aave_deposits(
    chain: EvmChain, pool: aave_v3.AaveDeployment, owner: bytes
) -> list[OwnerFunds]:
    reads = [balance_read(reserve.token, reserve.a_token) for reserve in pool.reserves]
    outputs = await read_outputs(chain, [*reads, *aave_v3.account_reads(pool, owner)])
    rows = [aave_v3.decode_user_reserve(output) for output in outputs[len(reads) :]]
    borrows = any(owed for _, owed, _ in rows)
    return [
        OwnerFunds(
            chain.id, FundsKind.A_TOKEN, reserve.a_token, "", supplied,
            _undescribed(reserve.token, supplied),
            0 if reserve.blocked_reason else min(supplied, first_word(cash)),
            pool.pool, is_collateral and borrows,
        )
        for reserve, cash, (supplied, _, is_collateral) in zip(
            pool.reserves, outputs, rows, strict=False
        )
        if supplied
    ]  # fmt: skip


async def _is_own(chain: EvmChain, deposit: Log, owner: bytes) -> bool:
    """Return whether a deposit's transaction is from the owner, or to its Safe."""
    name = codec.to_hex(deposit.transaction)
    sent = await chain.endpoints.call("eth_getTransactionByHash", [name])
    if not isinstance(sent, dict):  # a node may index only recent transactions
        cause = f"the endpoint lacks the deposit into {codec.to_hex(deposit.address)}"
        raise RemoteFault(known.chain_name(chain.id), Reason.MISSING_BLOCK, cause)
    return codec.to_hex(owner) in (str(sent.get(key)).lower() for key in ("from", "to"))


async def _balances(
    chain: EvmChain, tokens: Sequence[bytes], owner: bytes, only_if_held: Collection[bytes]
) -> list[OwnerFunds]:
    """Return the owner's balances of tokens, each of which may be a vault."""
    outputs = await read_outputs(chain, [balance_read(token, owner) for token in tokens])
    balances = {
        token: first_word(output)
        for token, output in zip(tokens, outputs, strict=True)
        if output and (any(output) or token not in only_if_held)
    }
    reads = [
        Call(token, data)
        for token, balance in balances.items()
        for data in (
            calldata("asset()"),
            calldata("convertToAssets(uint256)", balance),
            calldata("maxWithdraw(address)", owner),
        )
    ]
    outputs, held = await read_outputs(chain, reads), []
    for index, (token, balance) in enumerate(balances.items()):
        asset, worth, available = outputs[3 * index : 3 * index + 3]
        funds = OwnerFunds(
            chain.id, FundsKind.TOKEN, token, "", balance, _undescribed(token, balance), balance
        )
        if len(asset) == len(worth) == len(available) == 32:
            funds = replace(
                funds,
                kind=FundsKind.VAULT,
                asset=_undescribed(asset[12:], first_word(worth)),
                available=min(first_word(worth), first_word(available)),
            )
            is_locked = funds.asset.amount and not funds.available
            if is_locked and any(await read_outputs(chain, [vault_v2_read(token)])):
                funds = replace(funds, available=funds.asset.amount)
        held.append(funds)
    return held


async def _described(
    chain: EvmChain,
    held: Sequence[OwnerFunds],
    pools: Sequence[aave_v3.AaveDeployment],
    dollars: Collection[tuple[ChainId, bytes]],
) -> list[OwnerFunds]:
    """Add the symbols, the decimals and the prices."""
    reads, width = [], 3 + len(pools)
    for funds in held:
        token = funds.asset.token
        reads += [symbol_read(funds.token), symbol_read(token), Call(token, calldata("decimals()"))]
        reads += [price_read(pool.oracle, token) for pool in pools]

    def name(token: bytes, output: bytes) -> str:
        return known.token_symbol(chain.id, token) or decode_symbol(output) or f"0x{token.hex():.8}"

    outputs, described = await read_outputs(chain, reads), []
    for index, funds in enumerate(held):
        own_symbol, symbol, decimals, *prices = outputs[width * index : width * (index + 1)]
        token = funds.asset.token
        built_in = known.token_symbol(chain.id, token)
        is_dollar = (chain.id, token) in dollars or bool(
            built_in and not underlying_of(built_in)[0]
        )
        asset = replace(
            funds.asset,
            symbol=name(token, symbol),
            decimals=min(first_word(decimals), MAX_DECIMALS),
            price=next(filter(None, map(bounded_price, prices)), 10**8 * is_dollar),
        )
        priced_by = tuple(
            pool.pool for pool, price in zip(pools, prices, strict=True) if bounded_price(price)
        )
        described.append(
            replace(funds, symbol=name(funds.token, own_symbol), asset=asset, priced_by=priced_by)
        )
    return described
