"""A hub and a venue on real chains whose committees accept every seal, as in a drill."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

import trio

from keeper.common.hashing import keccak
from keeper.common.units import ChainId, symbol
from keeper.contracts import encode_call
from keeper.contracts.leaves import CREDIT_LEAF
from keeper.devnet.batch_sender import BatchSender, broadcast
from keeper.devnet.chains import Anvil
from keeper.devnet.drill.forks import constant_code
from keeper.network.deploy.contracts import NewMarket
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.transactions.calls import BatchCall
from tests.support.chains.trader_chains import deploy_contracts

HUB, VENUE = ChainId(31601), ChainId(31602)
NETWORK = keccak(b"drill test")
ETH, USD = symbol("ETH-USD"), 10**6
PRICE = 3_000 * 10**8


async def deploy(
    anvils: Mapping[ChainId, Anvil], venues: Sequence[ChainId] = (VENUE,)
) -> NetworkSpec:
    """Deploy a hub and venues whose committees take every seal, as a copy's do."""
    markets = [NewMarket(ETH, PRICE)]
    network = await deploy_contracts([*anvils.values()], NETWORK, markets, venues=venues)
    for spec in network.chains:
        committee = "0x" + contract(spec, "Committee").hex()
        await anvils[spec.id].rpc.call("anvil_setCode", [committee, constant_code(1)])
    block = await anvils[HUB].rpc.call("eth_getBlockByNumber", ["0x1", False])
    return replace(network, genesis_time_ms=int(block["timestamp"], 16) * 1000, committee_size=1)


def contract(spec: ChainSpec, name: str) -> bytes:
    address = spec.contract(name)
    assert address is not None
    return address


def credit(spec: ChainSpec, account: bytes, limit: int) -> BatchCall:
    """Return the call that grants a credit under a root of this one decision."""
    perps = contract(spec, "Perps")
    leaf = CREDIT_LEAF.leaf(
        NETWORK, 1, spec.id, perps, account=account, limit=limit, nonce=1, expiry=2**40
    )
    return BatchCall(
        perps,
        encode_call("Perps", "apply_credit", (1, 1, leaf, 1, 1, 1), [], account, limit, 1, 2**40),
        gas=1_000_000,
    )


async def fill_orders(anvil: Anvil, venue: ChainSpec, accounts: Sequence[bytes]) -> None:
    """Publish the price a second later, and fill an order of each account at it."""
    await anvil.rpc.call("evm_increaseTime", [1])
    wallet, perps = BatchSender(anvil.rpc, venue.id, anvil.key(0)), contract(venue, "Perps")
    feed = next(feed.address for feed in venue.feeds if feed.market == ETH)
    pool_account = venue.id.to_bytes(32, "big")
    fills = [encode_call("Perps", "fill", account, pool_account) for account in accounts]
    await wallet.send(
        BatchCall(feed, encode_call("DevFeed", "set_answer", PRICE), gas=200_000),
        *(BatchCall(perps, fill, gas=1_000_000) for fill in fills),
    )


async def mine(anvil: Anvil) -> None:
    """Mine what a batch of many senders left in the pool."""
    while True:
        await trio.sleep(0.2)
        await anvil.mine()


async def open_positions(
    spec: NetworkSpec, anvils: Mapping[ChainId, Anvil], people: int
) -> list[bytes]:
    """Open positions of many leverages, every fourth short, secured by deposits on the hub."""
    hub, venue = spec.chain(HUB), spec.chain(VENUE)
    token, vault, perps = hub.tokens[0].address, contract(hub, "Vault"), contract(venue, "Perps")
    minter = BatchSender(anvils[HUB].rpc, HUB, anvils[HUB].key(0))
    house, accounts = spec.account(perps), []
    sends = [
        BatchCall(token, encode_call("DevToken", "mint", minter.address, 10**7 * USD), gas=200_000),
        BatchCall(token, encode_call("DevToken", "approve", vault, 10**9 * USD), gas=200_000),
        BatchCall(vault, encode_call("Vault", "deposit_for", house, token, 3 * 10**6 * USD)),
    ]
    lender = BatchSender(anvils[VENUE].rpc, VENUE, anvils[VENUE].key(0))
    await lender.send(credit(venue, house, 3 * 10**6 * USD))
    raws = []
    for place in range(people):
        wallet = BatchSender(anvils[VENUE].rpc, VENUE, anvils[VENUE].key(5 + place))
        account = spec.account(wallet.address)
        accounts.append(account)
        deposit = (1_000 + 37 * place) * USD
        sends.append(BatchCall(vault, encode_call("Vault", "deposit_for", account, token, deposit)))
        notional = deposit * (20 + 55 * place // people) // 10
        size = notional * 10**10 // PRICE
        raws += await wallet.sign(
            [
                BatchCall(perps, encode_call("Perps", "request_credit", 0, notional), gas=500_000),
                credit(venue, account, notional),
                BatchCall(
                    perps,
                    encode_call(
                        "Perps", "order", 0, ETH, -size if place % 4 == 3 else size, False, 0
                    ),
                    gas=2_000_000,
                ),
            ]
        )
    await minter.send(*sends)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(mine, anvils[VENUE])
        await broadcast(anvils[VENUE].rpc, raws)
        nursery.cancel_scope.cancel()
    await fill_orders(anvils[VENUE], venue, accounts)
    return accounts
