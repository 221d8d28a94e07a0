"""The venue runner on unmodified Aave v3, Perpetual Protocol v2 and Uniswap v3."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
import trio
from eth_utils.address import to_checksum_address

from keeper.common.storage.store import Store
from keeper.common.units import PPM
from keeper.devnet.chains import Anvil
from keeper.devnet.cluster import Cluster, KeeperProcess, scaled_timeout
from keeper.devnet.contract_harness import automining
from keeper.devnet.drill.aave import DrillTarget, drill, target_of
from keeper.devnet.drill.report import Drill
from keeper.devnet.launch import run_cluster
from keeper.transactions.request import Mode, SenderRole
from keeper.transactions.signing.key_derivation import role_address
from keeper.venues.perpetual_v2.calls import LIQUIDATION_GAS
from policies.api import Act
from policies.records.format import Decided, Entry, ReceiptEntry, RecordReader, Sealed, Viewed
from policies.sandbox.host import PolicySpec
from tests.integration.policies.lending_bench import (
    CHAIN,
    ETHER,
    USD,
    bench_of,
    borrow,
    fund,
    lending,
)
from tests.support.anvil import CACHE, transaction_count
from tests.support.policies.contracts import (
    LATER,
    MAX_UINT,
    Contract,
    EvmHarness,
    Perpetual,
    deploy_perpetual,
    move_perpetual,
)
from tests.support.policies.views import plugin
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


def within(realised: int, predicted: int, ppm: int = 10_000) -> bool:
    return abs(realised - predicted) * PPM <= ppm * abs(predicted)


async def test_only_live_mode_sends(anvil_binary: Path) -> None:
    async with bench_of(anvil_binary) as bench:
        deployment = await lending(bench.harness)
        user = bench.harness.accounts[4]
        await borrow(deployment, user, 15_000)
        await fund(deployment, bench.keeper)
        await deployment.feed.tx("set_answer", 1_750 * 10**8)
        before, section = await bench.sent(), deployment.section()
        outcomes = {Mode.OFF: "refused", Mode.SHADOW: "recorded", Mode.DRY: "rehearsed"}
        for mode, status in outcomes.items():
            store = Store(":memory:")
            async with bench.runner(section, mode, store) as runner:
                await bench.blocks_until(lambda runner=runner: bool(runner.ended))
                assert set(runner.ended) == {status}, mode
                assert runner.status()["near"] == runner.status()["left_count"] == 1
            assert await bench.sent() == before, mode
            assert store.read("SELECT count(*) FROM desk_acts") == [(0,)]
        async with bench.runner(section, Mode.LIVE, Store(":memory:")) as runner:
            await bench.blocks_until(lambda: bool(runner.ended))
            assert runner.ended == {"succeeded": 1}
        assert await bench.sent() - before == 2, "the helper's deployment, and one liquidation"


async def test_an_untrusted_policy_cannot_spend_beyond_the_task(
    anvil_binary: Path, tmp_path: Path
) -> None:
    async with bench_of(anvil_binary) as bench:
        deployment = await lending(bench.harness)
        await borrow(deployment, bench.harness.accounts[4], 15_000)
        await fund(deployment, bench.keeper)
        await deployment.feed.tx("set_answer", 1_750 * 10**8)
        greedy = {"target": plugin("Giveaway"), "home": tmp_path}
        async with bench.runner(
            deployment.section(), Mode.LIVE, Store(":memory:"), **greedy
        ) as runner:
            await bench.blocks_until(lambda: runner.ended["refused"] > 1)
            assert set(runner.ended) == {"refused"}
        assert await deployment.usdc.call("balanceOf", bench.keeper) == 100_000 * USD


async def test_a_drill_liquidates_all_fifty_accounts_of_a_copy(
    anvil_binary: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with bench_of(anvil_binary, extra=("--auto-impersonate",)) as bench:
        harness = bench.harness
        deployment = await lending(harness)
        borrowers = [
            to_checksum_address((0xD0000 + number).to_bytes(20, "big")) for number in range(50)
        ]
        for place, person in enumerate(borrowers):
            await harness.anvil.rpc.call("anvil_setBalance", [person, hex(10 * ETHER)])
            await borrow(deployment, person, 6_000 + 190 * place)
        sent = await transaction_count(harness.anvil)
        target = target_of(
            harness.anvil.url,
            CHAIN,
            (
                deployment.aave.pool.address,
                deployment.aave.data_provider.address,
                deployment.aave.oracle.address,
            ),
            {"WETH": deployment.weth.address, "USDC": deployment.usdc.address},
            "WETH",
            0,
        )
        spec = PolicySpec("liquidation", "policies.liquidation:Liquidation", {}, budget_ms=5_000)
        with fail_after(150):
            report = await drill(target, spec, CACHE)
        assert report.accounts == 50
        assert report.complete, [line for line in report.lines if not line.liquidated]
        assert {line.account for line in report.lines} == {person.lower() for person in borrowers}
        totals = [sum(x.realised for x in report.lines), sum(x.predicted for x in report.lines)]
        assert within(*totals, ppm=20_000), totals
        assert all(line.health_before_ppm < PPM <= line.health_after_ppm for line in report.lines)
        assert json.loads(json.dumps(report.as_json()))["complete"]
        assert await transaction_count(harness.anvil) == sent, "the original is untouched"
        await repeats_on_a_slow_machine(report, target, spec, monkeypatch)


async def repeats_on_a_slow_machine(
    report: Drill, target: DrillTarget, spec: PolicySpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Repeat the first price steps while an hour passes after every batch of blocks."""
    mine = Anvil.mine

    async def stalled(anvil: Anvil, blocks: int = 1) -> None:
        await mine(anvil, blocks)
        await anvil.rpc.call("evm_increaseTime", [3_600])

    monkeypatch.setattr(Anvil, "mine", stalled)
    monkeypatch.setattr("keeper.devnet.drill.aave.MAX_STEPS", 5)
    closed = [line for line in (await drill(target, spec, CACHE)).lines if line.liquidated]
    assert closed
    assert all(line in report.lines for line in closed)


# the whole node


async def perpetual(harness: EvmHarness, usdc: Contract, keeper: str) -> Perpetual:
    """Deploy Perpetual Protocol v2 with a trader who is long, and a keeper with collateral."""
    perp = await deploy_perpetual(harness, usdc, 2000)
    maker, trader, short = harness.accounts[1], harness.accounts[2], harness.accounts[4]
    for person, amount in ((maker, 50_000_000), (trader, 1_200), (short, 500_000)):
        await usdc.tx("mint", amount * USD, sender=person)
        await usdc.tx("approve", perp.vault.address, MAX_UINT, sender=person)
        await perp.vault.tx("deposit", usdc.address, amount * USD, sender=person)
    await usdc.tx("mint", 100_000 * USD, sender=maker)
    await perp.vault.tx("depositFor", keeper, usdc.address, 100_000 * USD, sender=maker)
    base, tick = perp.base.address, 76_020
    width = (5_000 * ETHER, 10_000_000 * ETHER, tick - 12_000, tick + 12_000)
    await perp.clearing.tx("addLiquidity", (base, *width, 0, 0, False, LATER), sender=maker)
    order = (base, False, False, 5 * ETHER, 0, LATER, 0, b"\0" * 32)
    await perp.clearing.tx("openPosition", order, sender=trader)
    return perp


async def fall(harness: EvmHarness, perp: Perpetual) -> None:
    """Sell until the trader is below its requirement."""
    for price in (1_920, 1_843, 1_770):
        await move_perpetual(harness, perp, price * 10**8)
        sale = (perp.base.address, True, True, 180 * ETHER, 0, LATER, 0, b"\0" * 32)
        await perp.clearing.tx("openPosition", sale, sender=harness.accounts[4])
        await move_perpetual(harness, perp, price * 10**8)


def toml(sections: dict[str, dict[str, Any]]) -> str:
    """Return sections of keeper.toml."""

    def value(one: Any) -> str:
        if isinstance(one, dict):
            return "{" + ", ".join(f"{key} = {value(item)}" for key, item in one.items()) + "}"
        return json.dumps(one)

    return "".join(
        f"\n[venues.{name}]\n" + "".join(f"{key} = {value(item)}\n" for key, item in row.items())
        for name, row in sections.items()
    )


async def liquidated_on(keeper: KeeperProcess, *venues: str) -> Any:
    """Return the status of each venue by name, once all of `venues` have had a liquidation."""
    runners: dict[str, Any] = {}
    with trio.move_on_after(scaled_timeout(60)):
        while not all(runners.get(name, {}).get("acts", {}).get("succeeded") for name in venues):
            await trio.sleep(0.3)
            status = await keeper.status() or {}
            runners = {runner["venue"]: runner for runner in status.get("desks", ())}
        return runners
    log = (keeper.home / "keeper.log").read_text()[-3_000:]
    raise AssertionError(f"not reached: {runners}\n{log}")


def recorded(keeper: KeeperProcess) -> list[Entry]:
    """Return the node's record."""
    (file,) = (keeper.home / "records").glob("*.fkrec")
    return list(RecordReader(file))


def viewed_for(entries: Sequence[Entry], result: ReceiptEntry) -> tuple[Viewed, Act]:
    """Return the policy's first act on a result's task, with its view."""
    views = {(entry.desk, entry.view.view): entry for entry in entries if isinstance(entry, Viewed)}
    return next(
        (views[entry.desk, entry.view], act)
        for entry in entries
        if isinstance(entry, Decided)
        for act in entry.decisions
        if isinstance(act, Act) and act.task == result.task
    )


def check_prediction(entries: Sequence[Entry], result: ReceiptEntry) -> None:
    """Compare the profit before gas, and the gas units, with the policy's prediction.

    The gas price is left out. The keeper offers twice the usual tip, and on this chain its own
    transactions set the usual tip. The price therefore doubles with each of them that is mined
    between a decision and its signing.
    """
    viewed, act = viewed_for(entries, result)
    view = viewed.view
    (gas,) = view.gas
    units = next(task.gas_units for task in view.tasks if task.task == result.task)
    receipts = [
        entry for entry in entries if isinstance(entry, ReceiptEntry) and entry.task == result.task
    ]
    paid = sum(entry.gas_used * entry.gas_price for entry in receipts) * gas.coin_price // 10**20
    expected = units * gas.price_wei * gas.coin_price // 10**20
    assert result.status == 1
    assert within(result.realised + paid, act.profit + expected), (result, paid, expected)
    assert within(sum(entry.gas_used for entry in receipts), units, 200_000), (receipts, units)


async def test_the_node_liquidates_on_aave_and_perpetual_protocol_live(
    anvil_binary: Path, tmp_path: Path
) -> None:
    quiet: list[str] = []
    async with run_cluster(
        tmp_path, anvil_binary.parent, keepers=1, chains=2, announce=quiet.append, accounts=12
    ) as cluster:
        await works_on_venues(cluster)


async def works_on_venues(cluster: Cluster) -> None:
    (keeper,) = cluster.keepers
    assert keeper.keys is not None
    me = to_checksum_address(role_address(keeper.keys.operator, SenderRole.URGENT))
    anvil = cluster.chains[max(cluster.chains)]
    harness = EvmHarness(anvil)
    async with automining(anvil):
        deployment = await lending(harness)
        user = harness.accounts[5]
        await borrow(deployment, user, 15_000)
        await fund(deployment, me)
        perp = await perpetual(harness, deployment.usdc, me)
    perps = {
        "kind": "perp_v2",
        "chain": anvil.chain,
        "clearing": perp.clearing.address,
        "balance": perp.balance.address,
        "config": perp.config.address,
        "base": perp.base.address,
        "market": "ETH-USD",
        "coin_feed": perp.feed.address,
        "keep_positions": True,
    }
    await keeper.stop()
    with (keeper.home / "keeper.toml").open("a") as file:
        file.write(toml({"aave": deployment.section(), "perp": perps}))
    async with automining(anvil):
        await deployment.feed.tx("set_answer", 1_750 * 10**8)
        await fall(harness, perp)
    await keeper.start()
    runners = await liquidated_on(keeper, "perp", "aave")
    assert (await deployment.aave.pool.call("getUserAccountData", user))[5] >= ETHER
    assert await deployment.weth.call("balanceOf", me) == 0, "what was seized is sold"
    assert await deployment.usdc.call("balanceOf", me) > 100_000 * USD
    trader = harness.accounts[2]
    left = await perp.balance.call("getTakerPositionSize", trader, perp.base.address)
    assert left < await perp.balance.call("getTakerPositionSize", me, perp.base.address) * 2
    await keeper.stop()
    entries = recorded(keeper)
    results = [entry for entry in entries if isinstance(entry, ReceiptEntry) and entry.realised]
    views = {entry.task: viewed_for(entries, entry)[0] for entry in results}
    for result in results:
        check_prediction(entries, result)
    for name, runner in runners.items():
        own = [entry for entry in results if views[entry.task].desk == name][
            : runner["acts"]["succeeded"]
        ]
        assert runner["predicted_uusd"] == sum(entry.predicted for entry in own) > 0
        assert runner["realised_uusd"] == sum(entry.realised for entry in own)
        if name == "perp":
            assert own[0].gas_used == pytest.approx(LIQUIDATION_GAS, rel=0.1)
    assert any(isinstance(entry, Sealed) for entry in entries)
