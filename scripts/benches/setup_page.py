"""Measure the set-up page for an Aave and a Morpho loan, with funds on two chains.

The real command runs on local chains, where `Protect` is not deployed yet. The page is opened in
Chromium, with a stand-in wallet that supports EIP-5792. Connecting the wallet and switching its
chain are not counted as confirmations. `--pictures` also renews docs/images/setup.png.
"""

import sys
import tempfile
from contextlib import redirect_stdout
from pathlib import Path

import trio

from keeper.cli.devnet.lifetime import CACHE
from keeper.devnet.chains import ensure_anvil
from scripts.benches._figure import at_most, figure
from tests.support.browser import chromium
from tests.support.browser_wallet import BATCHING
from tests.support.order_setup import browser_wallet, with_page
from tests.support.setup_page import OWNER, PHONE, two_loans, width_on_a_phone, words_in_view

PICTURE = Path(__file__).resolve().parents[2] / "docs" / "images" / "setup.png"


async def measure(folder: Path) -> tuple[int, int, list[int]]:
    """Return the words, the width on a phone, and the number of steps in each confirmation."""
    async with two_loans(ensure_anvil(CACHE), folder / "home") as (stage, owner):
        wallet, seen = browser_wallet(stage, OWNER), list[int]()
        wallet.capabilities = BATCHING

        def visit(url: str) -> None:
            with chromium(folder) as browser:
                browser.look(1_080, 920)
                wallet.open(browser, url)
                if "--pictures" in sys.argv:
                    browser.picture(PICTURE)
                seen.extend((words_in_view(browser), width_on_a_phone(browser)))
                wallet.answer_until(browser, "Done.")

        await with_page(visit, "guard", "add", owner, "--browser")
    return seen[0], seen[1], [len(one.get("calls", [one])) for one in wallet.confirmed]


with tempfile.TemporaryDirectory() as directory, redirect_stdout(sys.stderr):
    words, width, steps = trio.run(measure, Path(directory))
at_most("setup_page.words", words, "words", 200)
at_most("setup_page.confirmations.batched", len(steps), "confirmations", 6)
figure("setup_page.steps", sum(steps), "requests")
at_most("setup_page.width_on_a_phone", width, "px", PHONE)
