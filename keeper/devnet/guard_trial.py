"""Run two chains with a loan, funds and a keeper's home, with which a user tries the guard.

The user signs the orders, runs the keeper and moves the price, with the real commands. The trial
publishes that price, liquidates every loan as soon as it can, and announces what happens.
"""

import shlex
from dataclasses import replace
from pathlib import Path

import trio

from keeper.common.timing.background import background_tasks
from keeper.common.units import symbol
from keeper.devnet import control
from keeper.devnet.cluster import write_key
from keeper.devnet.launch import PASSWORD, Announce
from keeper.devnet.rehearsal import MARKET, VARIABLES
from keeper.devnet.scenarios.standalone.events import GuardEvents
from keeper.devnet.scenarios.standalone.guard import unwind_helper
from keeper.devnet.scenarios.standalone.lending_chains import (
    DEBT,
    E8,
    GUARDED,
    TWIN,
    USD,
    bridge_sections,
    create_keeper,
    linked_stages,
    liquidate,
)
from keeper.settings.network import Feed

KEY_FILE = "borrower.key"
SAVINGS = 8_000
"""Dollars in the borrower's wallet on the second chain."""
_POLL_S = 0.5


async def run(folder: Path, cache: Path, announce: Announce) -> None:
    """Run until cancelled; the arguments are those of `guard.run`."""
    async with (
        linked_stages(cache, announce) as (stages, port, reaper),
        background_tasks() as nursery,
    ):
        loan, origin = stages
        owner, twin = (loan.harness.accounts[index] for index in (GUARDED, TWIN))
        await loan.usdc.tx("transfer", loan.harness.deployer, DEBT * USD, sender=owner)
        await origin.usdc.tx("mint", owner, SAVINGS * USD)
        write_key(folder / KEY_FILE, loan.anvil.key(GUARDED))

        urls = {stage.anvil.chain: stage.anvil.url for stage in stages}
        sections = "".join(f"{stage.sections()}liquidate = false\n" for stage in stages)
        endpoints = {chain: (url,) for chain, url in urls.items()}
        keeper, _ = create_keeper(
            folder, endpoints, sections + bridge_sections(stages, port), reaper
        )
        assets = [
            replace(stage.faucet_assets(), feeds=(Feed(symbol(MARKET), stage.feed.raw),))
            for stage in stages
        ]
        control.write_chains(folder, urls, assets)
        await nursery.start(liquidate, loan, (owner, twin))

        variables = {"KEEPER_HOME": keeper.home, "KEEPER_PASSWORD": PASSWORD, "BORROWER": owner}
        lines = [f"export {name}={shlex.quote(str(value))}\n" for name, value in variables.items()]
        (folder / VARIABLES).write_text("".join(lines))
        for line in (
            f"the borrower and an unguarded twin each owe ${DEBT:,} against 10 ether",
            f"the borrower has {SAVINGS:,} USDC on chain {origin.anvil.chain}",
            f"in another terminal: cd {shlex.quote(str(folder))} && . ./{VARIABLES}",
            f"then: keeper guard add $BORROWER --browser --key {KEY_FILE}",
            f"`keeper run` will serve its dashboard at http://127.0.0.1:{keeper.http_port}/",
            f"running in {folder}; Ctrl-C ends it",
        ):
            announce(line)
        bridges = [stage.cctp for stage in stages]
        events = GuardEvents(loan.aave.pool, unwind_helper(loan), bridges, owner, twin)
        while True:
            if price := control.take_price_requests(folder).get(MARKET):
                for stage in stages:
                    await stage.price_e8(price)
                announce(f"ether at ${price / E8:,.2f}")
            for sentence in await events.describe_new_events():
                announce(sentence)
            await trio.sleep(_POLL_S)
