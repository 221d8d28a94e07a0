"""The scenario `protect`: two keepers that hold only gas save a loan with its owner's orders.

    the owner's vault on one chain ─ bridge order ─▶ the owner's wallet ─ protection order ─▶ Aave

The keepers are real processes, set up by the real commands, and do not know of each other. The one
that sends the transfer is killed before it can deliver it. A rival liquidates every loan as soon as
it can. The report is read from the chains.
"""

from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import trio
from eth_utils.address import to_checksum_address

from keeper.bridges.cctp.lane import MESSAGE_RECEIVED_TOPIC
from keeper.common.hashing import type_hash
from keeper.devnet.cluster import KeeperProcess, command, scaled_timeout
from keeper.devnet.contract_harness import Contract, automining
from keeper.devnet.launch import Announce
from keeper.devnet.scenarios.standalone.events import REPAY_TOPIC, GuardEvents, Log, logs_of
from keeper.devnet.scenarios.standalone.guard import unwind_helper
from keeper.devnet.scenarios.standalone.lending_chains import (
    DEBT,
    ETHER,
    GUARDED,
    TWIN,
    USD,
    GuardStage,
    bridge_sections,
    create_keeper,
    linked_stages,
    liquidate,
    liquidated_pair,
    send_advised_gas,
    wait_until_ready,
)
from keeper.guard.orders import reads
from keeper.guard.orders.calls import contract_address
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from tests.support.protocols.aave_vault import deploy_stata, save

STEPS = (1900, 1800, 1700, 1650, 1610, 1580, 1550, 1520, 1490, 1460, 1430, 1400)
"""Ether prices in dollars. One rescue suffices for this fall, and the twin ends below 1."""
STEP_S = 5.0
SAVINGS = 10_000
"""Dollars in the owner's vault."""
_TRANSFER_TOPIC = type_hash("Transfer(address,address,uint256)")
_POLL_S = 0.1


async def run(folder: Path, cache: Path, announce: Announce) -> dict[str, Any]:
    """Play the scenario and return its report; the arguments are those of `guard.run`."""
    async with AsyncExitStack() as stack:
        stages, port, reaper = await stack.enter_async_context(linked_stages(cache, announce))
        loan, origin = stages
        owner = loan.harness.accounts[GUARDED]
        async with automining(origin.anvil):
            vault = await deploy_stata(origin.aave, origin.usdc, cache / "npm")
            await save(vault, origin.usdc, SAVINGS * USD, owner)
        # The owner has spent what was borrowed, and so has nothing on the loan's chain.
        await loan.usdc.tx("transfer", loan.harness.deployer, DEBT * USD, sender=owner)
        announce(
            f"the owner's ${SAVINGS:,} earn in an ERC-4626 vault on chain {origin.anvil.chain}"
        )

        # The second venue's oracle prices the funds for the set-up command.
        sections = "".join(f"{stage.sections()}liquidate = false\n" for stage in stages)
        sections += bridge_sections(stages, port)
        endpoints = {stage.anvil.chain: (stage.anvil.url,) for stage in stages}
        keepers: dict[str, KeeperProcess] = {}
        for index in range(2):
            keeper, keys = create_keeper(folder, endpoints, sections, reaper, index)
            keepers[to_checksum_address(role_address(keys.operator, SenderRole.SETTLEMENT))] = (
                keeper
            )
        announce("the owner signs two orders; the second keeper gets a copy of them")
        await _set_up(folder, stages, vault, keepers, announce)
        for keeper in keepers.values():
            stack.push_async_callback(_stop, keeper)
            await keeper.start()
        for keeper in keepers.values():
            await wait_until_ready(keeper)
            announce(f"keeper-{keeper.index}: http://127.0.0.1:{keeper.http_port}/")
        killed = await _play(stages, keepers, announce)
        return await _report(stages, vault, list(keepers), killed)


async def _stop(keeper: KeeperProcess) -> None:
    with trio.CancelScope(shield=True):
        await keeper.stop()


async def _set_up(
    folder: Path,
    stages: Sequence[GuardStage],
    vault: Contract,
    keepers: dict[str, KeeperProcess],
    announce: Announce,
) -> None:
    """Run the owner's commands, and give both keepers the gas that they advise."""
    first, second = (keeper.home for keeper in keepers.values())
    owner, key, orders = (
        stages[0].harness.accounts[GUARDED],
        folder / "owner.key",
        folder / "orders",
    )
    key.touch(0o600)
    key.write_text(stages[0].anvil.key(GUARDED).hex())
    add = "guard", "add", owner, "--venue", "aave0"
    funds = f"{stages[1].anvil.chain}:{vault.address}"
    executors = (f"--executor={address}" for address in keepers)
    await command(first, *add, "--funds", funds, *executors, "--fee=0.1%", "--key", str(key))
    orders.write_text(await command(first, "guard", "export", owner))
    first_account, second_account = keepers
    for stage in stages:  # the second keeper cannot take orders without gas
        wei = await stage.anvil.rpc.call("eth_getBalance", [first_account, "latest"])
        await stage.anvil.rpc.call("anvil_setBalance", [second_account, wei])
    await command(second, *add, "--orders", str(orders))
    for home in (first, second):
        await send_advised_gas(stages, home, announce)


def _protect(stage: GuardStage) -> Contract:
    return Contract(stage.harness, to_checksum_address(contract_address()), ())


async def _play(
    stages: Sequence[GuardStage], keepers: dict[str, KeeperProcess], announce: Announce
) -> int:
    """Let the price fall, and return the number of keepers that were killed."""
    loan, killed = stages[0], 0
    guarded, twin = (loan.harness.accounts[index] for index in (GUARDED, TWIN))
    bridges = [stage.cctp for stage in stages]
    events = GuardEvents(loan.aave.pool, unwind_helper(loan), bridges, guarded, twin)

    async def kill_the_sender() -> None:
        nonlocal killed
        logs: list[Log] = []
        while not logs:
            await trio.sleep(_POLL_S)
            logs = await logs_of(_protect(stages[1]), reads.BRIDGED)
        sender = keepers[to_checksum_address("0x" + logs[0]["topics"][3][-40:])]
        sender.kill()
        killed += 1
        announce(f"keeper-{sender.index} has sent the transfer, and is killed before its delivery")

    announce(f"the guarded account and its twin each owe ${DEBT:,} against 10 ether")
    async with trio.open_nursery() as nursery:
        await nursery.start(liquidate, loan, (guarded, twin))
        nursery.start_soon(kill_the_sender)
        for dollars in STEPS:
            end = trio.current_time() + scaled_timeout(STEP_S)
            await loan.price(dollars)
            health = await loan.aave.health(guarded)
            announce(f"ether at ${dollars:,}: the guarded health factor is {health / ETHER:.3f}")
            await trio.sleep_until(end)
            for sentence in await events.describe_new_events():
                announce(sentence)
        nursery.cancel_scope.cancel()
    return killed


async def _keeper_income(
    stage: GuardStage, tokens: Sequence[Contract], keepers: Sequence[str]
) -> tuple[int, int]:
    """Return the units that keepers received as the orders' fees, and those beyond the fees."""
    accounts, received = {int(address, 16) for address in keepers}, Counter[str]()
    for token in tokens:
        for log in await logs_of(token, _TRANSFER_TOPIC):
            if int(log["topics"][2], 16) in accounts:
                received[log["transactionHash"]] += int(log["data"], 16)
    fees = Counter[str]()
    for topic in (reads.PROTECTED, reads.BRIDGED):
        for log in await logs_of(_protect(stage), topic):
            fees[log["transactionHash"]] += int(log["data"][130:194], 16)  # the third word
    return (received & fees).total(), (received - fees).total()


async def _report(
    stages: Sequence[GuardStage], vault: Contract, keepers: Sequence[str], killed: int
) -> dict[str, Any]:
    loan, origin = stages
    guarded, twin = await liquidated_pair(loan)
    owner = int(loan.harness.accounts[GUARDED], 16)
    logs = await logs_of(loan.aave.pool, REPAY_TOPIC)
    repayments = sum(int(log["topics"][2], 16) == owner for log in logs)
    sent = len(await logs_of(_protect(origin), reads.BRIDGED))
    arrived = len(await logs_of(loan.cctp, MESSAGE_RECEIVED_TOPIC))
    incomes = [
        await _keeper_income(loan, [loan.usdc], keepers),
        await _keeper_income(origin, [origin.usdc, vault], keepers),
    ]
    fees, custody = map(sum, zip(*incomes, strict=True))
    failed = [
        assertion
        for assertion, holds in (
            ("the guarded account is saved", not guarded),
            ("its twin without a guard is liquidated", twin),
            ("it is repaid once", repayments == 1),
            ("the funds cross the bridge once", sent == arrived == 1),
            ("the keeper that sent them is killed", killed == 1),
            ("the keepers receive nothing but their fees", custody == 0),
        )
        if not holds
    ]
    return {
        "guarded_liquidated": int(guarded),
        "unguarded_liquidated": int(twin),
        "keeper_custody_usd": custody / USD,
        "repaid_twice": int(repayments > 1),
        "transfers": arrived,
        "keepers_killed": killed,
        "keeper_fees_usd": round(fees / USD, 2),
        "ok": not failed,
        "failed": failed,
    }
