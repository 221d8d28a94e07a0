"""`keeper guard rehearse --fork` as a process, against local copies of Base and Arbitrum."""

import json
import os
import signal
import subprocess
from collections.abc import AsyncIterator
from functools import partial
from importlib.resources import files
from pathlib import Path

import pytest
import trio

from keeper.bridges import known
from keeper.devnet.cluster import keeper_command
from keeper.devnet.protocols.uniswap import deploy_uniswap
from keeper.settings.editing import change_settings
from keeper.venues.deployments import section_of
from tests.support.anvil import CACHE as ANVIL_CACHE
from tests.support.bridges.across import spoke
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE, MESSENGER
from tests.support.guard.fork_origins import DEBT, OWNER, ForkOrigins, fork_origins
from tests.support.guard.orders import deploy_protect
from tests.support.protocols.lending import CACHE, ETHER, USD
from tests.support.protocols.morpho import deploy_morpho
from tests.support.protocols.price_oracles import morpho_oracle
from tests.support.protocols.safe import deploy_safe

pytestmark = pytest.mark.anvil

ATTESTABLE = """
attesters: HashMap[address, bool]
lowered: bool

@external
@view
def attesterManager() -> address:
    return ATTESTER

@external
@view
def signatureThreshold() -> uint256:
    return 1 if self.lowered else 2

@external
def enableAttester(attester: address):
    assert msg.sender == ATTESTER and not self.attesters[attester]
    self.attesters[attester] = True

@external
def setSignatureThreshold(threshold: uint256):
    assert msg.sender == ATTESTER and threshold == 1 and not self.lowered
    self.lowered = True
"""
"""The rules of Circle's `Attestable.sol`, with a threshold of two attesters."""


@pytest.fixture
async def origins(anvil_binary: Path, tmp_path: Path) -> AsyncIterator[ForkOrigins]:
    async with fork_origins(anvil_binary, tmp_path) as running:
        yield running


async def guard_account(origins: ForkOrigins) -> str:
    rows = json.loads(await origins.keeper("wallet", "balances", "--json"))
    return str(next(row["address"] for row in rows if row["account"] == "guard"))


async def test_a_newcomer_sees_a_bridged_rescue_and_nothing_leaves_the_forks(
    origins: ForkOrigins,
) -> None:
    stage, (listener,) = origins.stage, await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener:
        url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        guard = stage.harnesses[BASE].accounts[5]
        bridges = change_settings(origins.home, {}).bridges
        services = {
            "notify": {"urls": [url.replace("http", "json")], "heartbeat": url},
            "chains": {str(chain): {"send": [url]} for chain in (BASE, ARBITRUM)},
            "bridges": {name: {"service": url} for name in bridges},
            "signer": {"url": url, "accounts": {"settlement": guard}},
        }
        change_settings(origins.home, services)
        before = origins.files()
        report = await origins.rehearse()
        assert not listener.socket.is_readable(), "a service of the real keeper was called"
    assert (origins.writes(), origins.files()) == ([], before)

    (loan,) = report["loans"]
    assert len(report["planned_orders"]) == 2
    assert 1_000_000 < loan["lowest_health_ppm"] < 1_120_000 < loan["health_after_ppm"]
    assert loan["unguarded_loss_uusd"] == pytest.approx(DEBT * USD / 2 * 0.05, rel=1e-3)
    assert report["fees_uusd"] == pytest.approx(loan["repaid_uusd"] / 10_000, rel=0.1)
    sent = report["transactions"]
    assert {one["chain"] for one in sent} == {BASE, ARBITRUM}
    assert all(one["fee_wei"] >= 5 * 10**9 * one["gas_used"] for one in sent)

    for chain, harness in stage.harnesses.items():  # all but the owner's consent
        protect = await deploy_protect(harness)
        await stage.usdc[chain].tx("mint", origins.owner, DEBT * USD)
        await stage.usdc[chain].tx("approve", protect.address, DEBT * USD, sender=origins.owner)
    await stage.price(1_570)
    assert await origins.working_replays(report, [guard]) == []
    assert await origins.working_replays(report, [origins.owner]), "the check cannot fail"


@pytest.mark.long
async def test_signed_orders_cross_across_for_two_loans_and_fail_without_gas(
    origins: ForkOrigins,
) -> None:
    stage, base = origins.stage, origins.stage.harnesses[BASE]
    oracle, usdc = await morpho_oracle(base, stage.feed), stage.usdc[BASE]
    morpho = await deploy_morpho(base, usdc, stage.weth, 10**6 * USD, CACHE, oracle)
    await morpho.borrow(origins.owner, 20 * ETHER, 22_000 * USD)
    await usdc.tx("transfer", base.deployer, 22_000 * USD, sender=origins.owner)
    across = known.section("across", "USDC", stage.harnesses) | {"service": stage.service}
    for chain, harness in stage.harnesses.items():
        across["chains"][str(chain)]["pool"] = (await spoke(harness)).address
    bridges = dict.fromkeys(change_settings(origins.home, {}).bridges) | {"fast": across}
    venue = section_of("morpho_blue@base") | {"blue": morpho.blue.address, "liquidate": False}
    change_settings(origins.home, {"bridges": bridges, "venues": {"blue": venue}})
    await origins.sign(status=1)  # the orders are stored, but only the rehearsal has an Across API

    before, report = origins.files(), await origins.rehearse()
    assert (report["planned_orders"], origins.writes(), origins.files()) == ([], [], before)
    assert len(report["loans"]) == 2
    assert [event for event in report["events"] if "acted first" in event] == []
    assert all(loan["repaid_uusd"] and loan["unguarded_loss_uusd"] for loan in report["loans"])
    assert await origins.working_replays(report, [base.deployer]) == []

    drained = [await guard_account(origins), "0x0"]
    await stage.harnesses[ARBITRUM].anvil.rpc.call("anvil_setBalance", drained)
    await stage.price(1_550)
    report = await origins.rehearse(status=1)
    worst = min(report["loans"], key=lambda loan: loan["lowest_health_ppm"])
    assert worst["lowest_health_ppm"] < 1_000_000
    assert "to send the transfer, and has 0" in worst["reason"]


@pytest.mark.long
async def test_a_planned_stop_loss_sells_at_the_fallen_price(origins: ForkOrigins) -> None:
    stage, base, row = origins.stage, origins.stage.harnesses[BASE], section_of("aave_v3@base")
    dex = await deploy_uniswap(base, stage.weth.address, CACHE)
    await dex.add_pool((stage.weth, stage.usdc[BASE]), (30_000 * ETHER, 60_000_000 * USD))
    await base.copy_to(dex.router02, row["router"])
    await base.copy_to(dex.quoter, row["quoter"])
    report = await origins.rehearse("--stop-loss=1850", "--fall=10%")
    assert list(report["blocks"]) == [str(BASE)]
    assert report["loans"][0]["health_after_ppm"] is None
    # The pool's fee, the price impact and the flash loan. At the old price, it would be a gain.
    assert 100 * USD < report["fees_uusd"] < 400 * USD

    await dex.move(stage.weth, stage.usdc[BASE], (ETHER, 1_880 * USD))
    report = await origins.rehearse("--stop-loss=1950", "--fall=5%", status=1)
    assert report["loans"][0]["missed_stop"]
    assert "is due and has not sold" in report["events"][-1]


@pytest.mark.long
async def test_a_payers_own_loan_takes_its_part_of_the_funds(origins: ForkOrigins) -> None:
    stage, usdc = origins.stage, origins.stage.usdc[BASE]
    safe = await deploy_safe(stage.harnesses[BASE], (OWNER,))
    rpc = stage.harnesses[BASE].anvil.rpc
    await rpc.call("anvil_impersonateAccount", [safe.address])
    await rpc.call("anvil_setBalance", [safe.address, hex(ETHER)])
    await stage.aave.borrow(safe.address, stage.weth, 50 * ETHER, usdc, DEBT * USD)
    await usdc.tx("mint", origins.owner, 20_000 * USD)
    await origins.sign("--funds=base:USDC")
    payer, origins.owner = origins.owner, safe.address
    report = await origins.rehearse(f"--payer={payer}", "--funds=base:USDC", "--fall=1%")
    assert [loan["protection"] for loan in report["loans"]] == ["degraded", "degraded"]
    assert sum(payer[-4:].lower() in loan["name"] for loan in report["loans"]) == 1


@pytest.mark.long
async def test_the_keepers_own_funds_cross_a_cctp_with_circles_attesters(
    origins: ForkOrigins,
) -> None:
    import vyper

    source = files("keeper.contracts").joinpath("DevCctp.vy").read_text()
    signer = "ecrecover(keccak256(message), v, r, s)"
    source = source.replace(f"{signer} == ATTESTER", f"self.lowered and self.attesters[{signer}]")
    code = vyper.compile_code(source + ATTESTABLE, output_formats=["bytecode_runtime"])
    rpc = origins.stage.harnesses[BASE].anvil.rpc
    immutables = (await rpc.call("eth_getCode", [MESSENGER, "latest"]))[-3 * 64 :]
    await rpc.call("anvil_setCode", [MESSENGER, code["bytecode_runtime"] + immutables])
    await origins.keeper("guard", "add", origins.owner)
    await origins.stage.fund(await guard_account(origins), 0, 50_000)
    text = await origins.keeper(
        "guard", "rehearse", origins.owner, "--fork", f"--cache={ANVIL_CACHE}"
    )
    assert "the guard works" in text
    assert "not signed yet" not in text
    assert "your keeper spends its own funds only" not in text


@pytest.mark.long
@pytest.mark.fresh_processes
async def test_bad_input_and_ctrl_c_leave_nothing_behind(
    origins: ForkOrigins, tmp_path: Path
) -> None:
    refusal = partial(origins.keeper, "guard", "rehearse", status=1)
    assert "needs --fork" in await refusal(origins.owner, "--fall=30%")
    assert "no loan" in await refusal("0x" + "12" * 20, "--fork")
    (scratch := tmp_path / "scratch").mkdir()
    options = "--fork", f"--cache={ANVIL_CACHE}", f"--home={origins.home}"
    process = await trio.lowlevel.open_process(
        [*keeper_command(), "guard", "rehearse", origins.owner, *options], stderr=subprocess.PIPE,
        env=os.environ | {"TMPDIR": str(scratch)}, start_new_session=True,
    )  # fmt: skip
    output = b""
    async with process.stderr:
        async for data in process.stderr:
            if b"WETH at" in data and b"WETH at" not in output:
                assert list(scratch.iterdir())
                os.killpg(process.pid, signal.SIGINT)  # as a terminal does, also to the forks
            output += data
    assert (await process.wait(), list(scratch.iterdir())) == (130, []), output.decode()
    assert b"Traceback" not in output
