"""An owner with two loans, and the controls of the set-up page in a browser."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import patch

from keeper.devnet.chains import free_port
from keeper.devnet.contract_harness import automining
from keeper.devnet.hyperliquid.server import serve
from keeper.venues import morpho_api
from keeper.venues.deployments import section_of
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE, Stage, staged
from tests.support.guard.order_setup import keeper
from tests.support.pages.browser import Browser
from tests.support.protocols.lending import CACHE, ETHER, USD
from tests.support.protocols.morpho import deploy_morpho
from tests.support.protocols.morpho_lists import morpho_lists

OWNER, PHONE = 1, 390
AAVE, MORPHO = ".loan:nth-child(1)", ".loan:nth-child(2)"


@asynccontextmanager
async def two_loans(anvil_binary: Path, home: Path) -> AsyncIterator[tuple[Stage, str]]:
    """Yield the chains and an owner who owes at Aave and Morpho on Base, and saves on Arbitrum."""
    variables = {"KEEPER_HOME": str(home), "KEEPER_PASSWORD": "secret", "COLUMNS": "400"}
    async with staged(anvil_binary) as stage:
        harness, usdc = stage.harnesses[BASE], stage.usdc[BASE]
        owner, blue = harness.accounts[OWNER], section_of("morpho_blue@base")["blue"]
        async with automining(harness.anvil):
            await stage.aave.borrow(owner, stage.weth, 150 * ETHER, usdc, 160_000 * USD)
            morpho = await deploy_morpho(harness, usdc, stage.weth, 10**12, CACHE, at=blue)
            await morpho.price(ETHER, 2_000 * USD)
            await morpho.borrow(owner, 40 * ETHER, 45_000 * USD)
            borrowed = await usdc.call("balanceOf", owner)
            await usdc.tx("transfer", harness.deployer, borrowed - 8_000 * USD, sender=owner)
        await stage.usdc[ARBITRUM].tx("mint", owner, 120_000 * USD)
        with (
            serve(lambda *_: (200, morpho_lists([morpho.id]))) as url,
            patch.object(morpho_api, "MORPHO_API", url),
            patch.dict(os.environ, variables),
        ):
            rpc = [f"--rpc={chain}={one.anvil.url}" for chain, one in stage.harnesses.items()]
            options = "--standalone", "--quick-keys", "--mode=live", "--http-port", free_port()
            await keeper("init", *options, *rpc)
            stage.localize(home)
            yield stage, owner


def choose(browser: Browser, selector: str, value: str | None = None) -> None:
    """Click a checkbox or fill a field, and wait until the page shows the result."""
    if value is None:
        browser.click(selector)
    else:
        browser.run(
            "const input = document.querySelector(arguments[0]); input.value = arguments[1];"
            "input.dispatchEvent(new Event('input', { bubbles: true }))",
            selector, value,
        )  # fmt: skip
    browser.wait("return document.querySelector('#choices').ariaBusy === 'false'")


def words_in_view(browser: Browser) -> int:
    """Count the words and numbers of the whole page and its fields, without the folded parts."""
    fields = browser.run(
        "return [...document.querySelectorAll('.amount input')].filter((one) => one.offsetParent)"
        ".length"
    )
    return len(browser.text("body").split()) + int(fields)


def width_on_a_phone(browser: Browser) -> int:
    """Show the page on a phone, and return the width that it takes there."""
    browser.look(PHONE, 844)
    return int(browser.run("return document.documentElement.scrollWidth"))
