"""Use the trader's page in Chromium, with the real command on a devnet of two keepers.

It counts the clicks to an open position and the RPC requests of the visible tab. It times the end
of the page's green after faults, lends, and withdraws to another chain. It then lowers the price in
steps of 0.5 % from 1.25 % above the chart's line until keepers liquidate. `--pictures` sets stops
on the position instead, and renews docs/images/trade.png.
"""

import json
import os
import random
import re
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from keeper.devnet import control
from keeper.devnet.chains import free_port
from keeper.settings.home_files import LOCK_FILE
from tests.support.figures import at_most, figure
from tests.support.pages.browser import chromium
from tests.support.pages.trader_page import PageUser, Relay, running

PICTURE = Path(__file__).resolve().parents[2] / "docs" / "images" / "trade.png"
STEP_S = 20
"""The time that each price lasts: enough for an auction and its execution."""
COUNTED_S = 60
MAX_REQUESTS = 1.5
"""0.15 of the 10.1 requests a second that release 0.7.0 made in this story."""
ACCOUNT_AGE = """
const token = localStorage.getItem("flowkeeper-trade-token");
const state = fetch(`state?token=${token}`).then((answer) => answer.json());
return state.then(({ sections }) => sections.account.age_s);
"""


def open_position(user: PageUser) -> None:
    """Deposit on one chain, and open a long on the other."""
    user.sees("#deposit .hint", "Wallet 100,000")
    user.click("#deposit [value='10%']")
    user.complete("Deposit 10,000 USDC on chain 31501")
    user.click("#trade [value='3×']")
    user.complete("Open a long")
    user.sees("#map", "Collateral on chain 31501 secures positions on chain 31502")


def count_requests(user: PageUser, relays: Sequence[Relay]) -> None:
    """Print the calls of a tab that shows one position, and the mean age of its figures."""
    user.sees("#settled", "Nothing is in flight")
    time.sleep(10)
    before, ages = sum(relay.calls.total() for relay in relays), []
    began = time.monotonic()
    while time.monotonic() < began + COUNTED_S:
        ages.append(user.browser.run(ACCOUNT_AGE))
        time.sleep(0.7)
    calls = sum(relay.calls.total() for relay in relays) - before
    at_most(
        "trader_page.requests", calls / (time.monotonic() - began), "calls a second", MAX_REQUESTS
    )
    figure("trader_page.mean_age", sum(ages) / len(ages), "s")


def time_faults(user: PageUser, relay: Relay, devnet: Path) -> None:
    """Print for how long the page stays green while a chain or a keeper is suspended."""
    at_most("trader_page.stopped_chain", user.seconds_until_not_green(relay.is_open.clear), "s", 5)
    relay.is_open.set()
    keeper = int((devnet / control.read(devnet).keepers[0]["home"] / LOCK_FILE).read_text())
    try:
        seconds = user.seconds_until_not_green(lambda: os.kill(keeper, signal.SIGSTOP))
    finally:
        os.kill(keeper, signal.SIGCONT)
    at_most("trader_page.stopped_keeper", seconds, "s", 5)


def lend_and_withdraw(user: PageUser) -> None:
    """Take collateral out in both ways, and wait until nothing is in flight."""
    user.fill("lend", amount=1_000)
    user.complete("Lend $1,000.00")
    user.sees("#map", "lent to the pool")
    user.fill("withdraw", chain=31502, amount=500, within="5m")
    user.sees("#preview", "Best route")
    user.complete("Withdraw 500 USDC")
    user.sees("#settled", "Nothing is in flight")


def liquidation_error_percent(user: PageUser, devnet: Path) -> float:
    """Return how far from the chart's line the first price is at which keepers liquidate."""
    tag = user.browser.run("return document.querySelector('.liquidation .value').textContent")
    line_e8 = float(re.sub("[$,]", "", tag)) * 10**8
    for percent in (1.25, 0.75, 0.25, -0.25, -0.75, -1.25):
        control.request_price(devnet, "ETH-USD", int(line_e8 * (1 + percent / 100)))
        time.sleep(STEP_S)
        if "Liquidation" in user.browser.text("#history"):
            break
    return abs(percent)


def main(folder: Path, pictures: bool) -> None:
    """Print the figures."""
    devnet = "devnet up --scenario idle --keep -n 2 --dir net"
    page = f"trade page --devnet net --no-open --port {free_port()}"
    with ExitStack() as stack:
        stack.enter_context(running(folder, devnet, "running in"))
        relays = []
        for chain, (target, *_) in json.loads((folder / "net/network.json").read_text())[
            "rpc"
        ].items():
            relays.append(stack.enter_context(Relay(target)))
            page += f" --rpc {chain}={relays[-1].url}"
        url = stack.enter_context(running(folder, page, r"http://\S+#\S+"))
        browser = stack.enter_context(chromium(folder))
        (user := PageUser(browser)).open(url)
        open_position(user)
        at_most("trader_page.clicks", user.clicks, "clicks", 5)
        if pictures:
            price = float(re.sub("[$,]", "", browser.text("#price")))
            user.fill("stops", stop=round(price * 0.98), take=round(price * 1.03))
            user.complete("Set the stop loss")
            user.sees("#chart .stop", "keepers")
            moves = random.Random(1)
            for step in range(40):  # the price stays between the two stops
                factor = 1 + step / 3_000 + moves.uniform(-0.003, 0.003)
                control.request_price(folder / "net", "ETH-USD", int(price * factor * 10**8))
                time.sleep(2)
            user.fill("trade", size="0.5")
            browser.look(1_280, 1_080, dark=True)
            user.sees("#confirm", "Open a long")
            browser.run("scrollTo(0, 0)")
            browser.picture(PICTURE)
            return
        count_requests(user, relays)
        time_faults(user, relays[0], folder / "net")
        lend_and_withdraw(user)
        error = liquidation_error_percent(user, folder / "net")
        at_most("trader_page.liquidation_error", error, "%", 1)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(Path(directory), "--pictures" in sys.argv)
