"""A crowd of traders takes its positions on bare chains, with credits from a stand-in committee."""

from contextlib import AsyncExitStack

import pytest
import trio
from coincurve import PrivateKey

from keeper.common.crypto.merkle import MerkleTree
from keeper.common.hashing import keccak
from keeper.common.units import ChainId, symbol
from keeper.contracts import encode_call
from keeper.contracts.leaves import CREDIT_LEAF, seal_message
from keeper.contracts.quotes import QUOTE_S
from keeper.contracts.records.positions import accounts, pool_account
from keeper.devnet import launch, results
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import run_anvil
from keeper.devnet.crowd import send_for_crowd
from keeper.devnet.feeds import FIRST_PRICES
from keeper.devnet.scenarios.liquidation import MARKET, Options, take_positions
from keeper.devnet.sizing import KEYED_TRADERS, DevnetSize, pool_funds
from keeper.devnet.traders import USD, TraderActions, make_trader
from keeper.network.deploy.contract_calls import bulk_view, transaction, view
from keeper.network.deploy.contracts import install_committee
from keeper.transactions.calls import BatchCall
from tests.support.anvil import anvil_binary  # noqa: F401
from tests.support.contracts import NEVER, lift_even, members

pytestmark = pytest.mark.anvil
KEY = PrivateKey(keccak(b"group key"))
GROUP_SIZE = 400


async def grant_credits(cluster, actions):
    """Grant the requested credits, half of a group at a time, and the pool's after the first."""
    venue, anvil = actions.venue, cluster.chains[actions.venue.id]
    wallet, perps = BatchSender(anvil.rpc, venue.id, anvil.key(1)), venue.contract("Perps")
    group_key = int.from_bytes(KEY.public_key.format()[1:])
    wallets = {venue.id: cluster.wallets[venue.id]}
    await install_committee(
        wallets, [venue], epoch=1, group_key=group_key, config=KEY.secret, members=members()
    )
    limits = [(pool_account(cluster.spec, venue.id), pool_funds(len(actions.traders)))]
    limits += [(trader.account, trader.credit) for trader in actions.traders]
    leaves = [CREDIT_LEAF.leaf(cluster.spec.id, 1, venue.id, perps, *it, 1, NEVER) for it in limits]
    tree = MerkleTree(leaves)
    signature = KEY.sign_schnorr(seal_message(cluster.spec.id, 1, 1, tree.root))
    rx, s = signature[:32], signature[32:]
    seal = (1, 1, tree.root, int.from_bytes(rx), lift_even(rx), int.from_bytes(s))
    pool_call, *calls = [
        BatchCall(perps, encode_call("Perps", "apply_credit", seal, tree.proof(at), *it, 1, NEVER))
        for at, it in enumerate(limits)
    ]

    async def has_asked(trader):
        return await view(anvil.rpc, "Perps", perps, "request_nonce", trader.account)

    for group in (slice(GROUP_SIZE), slice(GROUP_SIZE, None)):
        while not await has_asked(actions.traders[group][-1]):  # noqa: ASYNC110
            await trio.sleep(0.2)
        for part in range(2):
            await send_for_crowd(wallet, calls[group][part::2])
        if not group.start:
            assert not await has_asked(actions.traders[-1]), "its credit could expire unused"
            await send_for_crowd(wallet, [pool_call])
        await fill_at_the_feed(cluster, actions, wallet, actions.traders[group])


async def fill_at_the_feed(cluster, actions, wallet, traders):
    """Fill orders that have got no quote, by letting their delay pass."""
    venue, accounts = actions.venue, [trader.account for trader in traders]
    perps, feed = (
        venue.contract("Perps"),
        next(it for it in venue.feeds if it.market == symbol(MARKET)),
    )
    while not all(await bulk_view(wallet.rpc, "Perps", perps, "waiting", accounts)):  # noqa: ASYNC110
        await trio.sleep(0.5)
    await wallet.rpc.call("evm_increaseTime", [QUOTE_S + 1])
    publish = transaction("DevFeed", feed.address, "set_answer", FIRST_PRICES[MARKET], gas=200_000)
    fills = [BatchCall(perps, encode_call("Perps", "fill", at, at)) for at in accounts]
    await cluster.wallets[venue.id].send(publish)
    await send_for_crowd(wallet, fills)


async def test_a_crowd_takes_its_positions_without_waiting_for_finality(
    anvil_binary,  # noqa: F811
    tmp_path,
    monkeypatch,
):
    monkeypatch.setattr("keeper.devnet.scenarios.liquidation.GROUP_SIZE", GROUP_SIZE)
    size = DevnetSize(traders=2, finality_s=120)
    async with AsyncExitStack() as stack:
        anvils = {}
        for chain in map(ChainId, (launch.FIRST_CHAIN, launch.FIRST_CHAIN + 1)):
            running = run_anvil(anvil_binary, size.chain(chain, history=128))
            anvils[chain] = await stack.enter_async_context(running)
        cluster = await launch.deploy(tmp_path, anvils, 4, size)
        traders = [
            make_trader(
                cluster, at, 5_000 * USD, 7_200_000, FIRST_PRICES[MARKET], at % 2 * USD,
                short=at % 3 == 0, in_crowd=at >= size.traders,
            )
            for at in range(KEYED_TRADERS + 1)
        ]  # fmt: skip
        actions = TraderActions(cluster, traders)
        with trio.fail_after(300):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(grant_credits, cluster, actions)
                await take_positions(cluster, actions, actions, Options(), print)
        rpc = anvils[actions.venue.id].rpc
        final, head = [
            await rpc.call("eth_getBlockByNumber", [tag, False]) for tag in ("finalized", "latest")
        ]
        facts = await results.read_chains(cluster)
    assert int(head["number"], 16) - int(final["number"], 16) >= 120
    assert facts[actions.venue.id].logs[-1].block <= int(final["number"], 16)
    legs = accounts(cluster.spec, {chain: read.table for chain, read in facts.items()})
    for trader in traders:
        sizes = [trader.on_hub, trader.on_venue, trader.size]
        held = [leg.size for leg in legs[trader.account] if leg.size]  # realised losses have none
        assert sorted(held) == sorted(filter(None, sizes))
