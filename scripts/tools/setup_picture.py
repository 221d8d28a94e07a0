"""Take docs/images/setup.png: the set-up page for an Aave and a Morpho loan, in Chromium.

python -m scripts.tools.setup_picture
"""

import tempfile
from pathlib import Path

import trio

from keeper.cli.devnet.lifetime import CACHE
from keeper.devnet.chains import ensure_anvil
from tests.support.guard.order_setup import browser_wallet, with_page
from tests.support.pages.browser import chromium
from tests.support.pages.browser_wallet import BATCHING
from tests.support.pages.setup_page import OWNER, two_loans

PICTURE = Path(__file__).resolve().parents[2] / "docs" / "images" / "setup.png"


async def take(folder: Path) -> None:
    """Run the real command on local chains, and open its page with a stand-in wallet."""
    async with two_loans(ensure_anvil(CACHE), folder / "home") as (stage, owner):
        wallet = browser_wallet(stage, OWNER)
        wallet.capabilities = BATCHING

        def visit(url: str) -> None:
            with chromium(folder) as browser:
                browser.look(1_080, 960)
                wallet.open(browser, url)
                browser.wait("return document.querySelector('.alerts li')")  # no keeper runs
                browser.picture(PICTURE)
                wallet.answer_until(browser, "Done.")

        await with_page(visit, "guard", "add", owner, "--browser")


with tempfile.TemporaryDirectory() as directory:
    trio.run(take, Path(directory))
