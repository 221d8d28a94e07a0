"""A whole liquidation over two real chains: collateral on one, the position on the other.

Every bid, observation and transaction is really signed, and every decision carries a real threshold
signature of a quorum.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from keeper.chain.index.observation import SeenHead
from keeper.common.errors import LocalError
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.records.positions import pool_account
from keeper.snapshot.competition.false_heads import find_false_heads
from keeper.snapshot.decisions import Decision
from keeper.transactions.calls import BatchCall
from tests.support.chains.two_chains import BOND, E8, ETH, HUB, USD, VENUE, TwoChains, two_chains

pytestmark = pytest.mark.anvil
OPENED, FALLEN = 2_000, 1_820
SIZE = 4 * E8


def ints(*values: object) -> list[int]:
    """Return values that are integers by the decision's own layout."""
    found = []
    for value in values:
        assert isinstance(value, int)
        found.append(value)
    return found


@asynccontextmanager
async def opened(binary: Path, keepers: int) -> AsyncIterator[tuple[TwoChains, bytes]]:
    """Yield two chains on which alice, with dollars on the hub only, holds 4 ETH at the venue."""
    async with two_chains(binary, keepers) as net:
        secret = net.indexes[VENUE].anvil.key(5)
        owner = net.wallet(VENUE, secret).address
        alice = net.network.account(owner)
        await net.deposit(HUB, alice, 1_000 * USD)
        await net.deposit(HUB, pool_account(net.network, VENUE), 5_000 * USD)
        await net.transact(VENUE, "Perps", "request_credit", 0, 420 * USD, secret=secret)
        for _ in range(net.parameters.clearing.netting_ticks):
            for credit in (await net.view()).decisions:  # alice's, and that of the house
                await net.bring(credit)
        await net.transact(VENUE, "Perps", "order", 0, ETH, SIZE, False, 0, secret=secret)
        await net.elapse(1)
        await net.set_price(OPENED)
        await net.transact(VENUE, "Perps", "fill", alice, alice, secret=secret)
        assert (await net.view()).margins[alice].healthy
        yield net, alice


async def awarded(net: TwoChains, alice: bytes) -> Decision:
    """Let the price fall, and every keeper bid; return the award."""
    await net.set_price(FALLEN)
    assert not (await net.view()).margins[alice].healthy
    return await net.auction()


async def balance(net: TwoChains, account: bytes) -> int:
    return int(await net.ask(HUB, "Vault", "balance_of", account, net.token(HUB)))


@pytest.mark.parametrize("keepers", [4, 7, 16])
async def test_the_winner_liquidates_and_is_paid_on_the_other_chain(
    anvil_binary: Path, keepers: int
) -> None:
    async with opened(anvil_binary, keepers) as (net, alice):
        award = await awarded(net, alice)
        ranks = award.fields[6]
        assert isinstance(ranks, tuple)
        best = [keeper.address for keeper in reversed(net.keepers)]
        assert list(ranks) == best[: net.parameters.competition.ranks]
        size, price, start = ints(award.fields[4], award.fields[5], award.fields[7])
        await net.wait_for(VENUE, start)
        with pytest.raises(LocalError, match="reverted"):  # the same calldata, another sender
            await net.execute(award, ranks[1])
        done = await net.execute(award, ranks[0])
        with pytest.raises(LocalError, match="reverted"):
            await net.execute(award, ranks[0])
        keeper_account = net.network.account(ranks[0])
        pot = await net.ask(VENUE, "Perps", "pot")
        assert await net.ask(VENUE, "Perps", "realised", pot) == price
        bonus = price + await net.ask(VENUE, "Perps", "realised", keeper_account)
        snapshot = await net.view()
        assert net.competition.awards == ()
        assert snapshot.margins[alice].healthy
        (left,) = [leg for leg in snapshot.legs[alice] if leg.market == ETH and leg.size]
        assert left.size == SIZE - size
        before = await balance(net, alice)
        await net.settle()
        assert await balance(net, keeper_account) == bonus - price
        assert await balance(net, alice) < before
        assert net.competition.missed == ()
        await check_reported_gas(net, done.transaction, done.gas_used)


async def check_reported_gas(net: TwoChains, transaction: str, gas_used: int) -> None:
    """Check what the event says the winner's transaction cost, for its refund."""
    rpc = net.indexes[VENUE].anvil.rpc
    receipt = await rpc.call("eth_getTransactionReceipt", [transaction])
    rows = [
        row["data"]
        for row in receipt["logs"]
        if row["address"] == "0x" + net.contract(VENUE, "Awards").hex() and len(row["data"]) > 300
    ]
    spent = int(rows[0][-64:], 16) // int(receipt["effectiveGasPrice"], 16)
    assert abs(spent - gas_used) < gas_used // 50


async def test_an_absent_winner_loses_its_lock_to_the_insurance_fund(anvil_binary: Path) -> None:
    async with opened(anvil_binary, 4) as (net, alice):
        award = await awarded(net, alice)
        ranks = award.fields[6]
        assert isinstance(ranks, tuple)
        start, exclusive, lock = ints(*award.fields[7:9], award.fields[12])
        await net.wait_for(VENUE, start + exclusive)
        await net.execute(award, ranks[1])
        await net.view()
        penalty = net.only("Penalty")
        assert penalty.fields[:4] == (award.fields[0], ranks[0], lock, bytes(20))
        await net.bring(penalty)
        amount, locked, _, no_shows, _ = await net.ask(HUB, "Bonds", "stake", ranks[0])
        assert (amount, locked, no_shows) == (BOND - lock, 0, 1)
        assert await net.ask(HUB, "Bonds", "claimable", ranks[1]) == 0
        assert await net.ask(HUB, "Bonds", "insurance") == lock
        rpc = net.indexes[HUB].anvil.rpc
        balance = await rpc.call(
            "eth_getBalance", ["0x" + net.contract(HUB, "Bonds").hex(), "latest"]
        )
        assert int(balance, 16) == 4 * BOND
        await net.view()
        assert net.competition.in_flight == ()
        assert [(keeper.keeper, keeper.count) for keeper in net.competition.missed] == [
            (ranks[0], 1)
        ]


async def test_with_all_keepers_gone_an_ordinary_account_liquidates(anvil_binary: Path) -> None:
    async with opened(anvil_binary, 4) as (net, alice):
        passer_by = net.indexes[VENUE].anvil.key(7)
        keeper_account = net.network.account(net.wallet(VENUE, passer_by).address)
        perps = net.contract(VENUE, "Perps")
        flag = BatchCall(perps, encode_call("Perps", "flag", alice), gas=500_000)
        take = BatchCall(
            perps, encode_call("Perps", "liquidate_public", alice, ETH, SIZE, keeper_account)
        )
        with pytest.raises(LocalError, match="reverted"):  # within its credit
            await net.send(VENUE, passer_by, flag)
        await net.set_price(FALLEN)
        house = pool_account(net.network, VENUE)
        await net.wait_for(VENUE, (await net.ask(VENUE, "Perps", "credit", house))[2] + 1)
        await net.set_price(FALLEN)
        await net.send(VENUE, passer_by, flag)
        public = await net.time(VENUE) + net.parameters.liquidation.public_after_blocks
        await net.wait_for(VENUE, public - 1)
        with pytest.raises(LocalError, match="reverted"):
            await net.send(VENUE, passer_by, take)
        await net.wait_for(VENUE, public)
        await net.send(VENUE, passer_by, take)
        size, _, _ = await net.ask(VENUE, "Perps", "position", alice, ETH)
        assert size == 0
        assert await net.ask(VENUE, "Perps", "realised", keeper_account) > 0


async def test_a_false_head_of_the_venue_takes_the_bond_on_the_hub(anvil_binary: Path) -> None:
    async with opened(anvil_binary, 4) as (net, _):
        byzantine, honest = net.keepers[0], net.keepers[1]

        def lie(head: SeenHead) -> SeenHead:
            return replace(head, hash=keccak(b"never")) if head.chain == VENUE else head

        net.lies[byzantine.address] = lie
        await net.view()

        def known(chain: int, number: int) -> bytes | None:
            return next((h for n, h in net.indexes[ChainId(chain)].heads if n == number), None)

        (found,) = find_false_heads(net.observed, known)
        assert net.committee.members[found.signed.signer].address == byzantine.address
        await net.send(
            VENUE,
            honest.secret,
            BatchCall(
                net.contract(VENUE, "Committee"),
                encode_call("Committee", "accuse_head", *found.arguments()),
            ),
        )
        del net.lies[byzantine.address]
        await net.view()
        penalty = net.only("Penalty")
        assert penalty.fields[1:4] == (byzantine.address, BOND, bytes(20))
        await net.bring(penalty)
        amount, *_ = await net.ask(HUB, "Bonds", "stake", byzantine.address)
        assert amount == 0
        assert await net.ask(HUB, "Bonds", "insurance") == BOND
        assert await net.ask(HUB, "Bonds", "is_active", byzantine.address) is False
        assert await net.ask(HUB, "Bonds", "is_active", honest.address) is True
