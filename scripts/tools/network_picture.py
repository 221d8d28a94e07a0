"""Take docs/images/network.png from the first keeper of a running arena.

keeper devnet up --scenario arena --bond 0.1 --keep --dir net
PYTHONPATH=. python scripts/tools/network_picture.py net

It waits until the page shows both kinds of auction, a running one and a paid one.
"""

import sys
import tempfile
import time
from pathlib import Path

from keeper.devnet import control
from tests.support.pages.browser import chromium

PICTURE = Path(__file__).resolve().parents[2] / "docs" / "images" / "network.png"
WIDTH = 1280
HEIGHT = 1250
WAIT_S = 300
PARTS = (
    "body[data-state=live]",
    "#voting[data-level=all]",
    ".rows > :nth-child(8)",
    "[data-kind=order]",
    "[data-kind=liquidation][data-stage=paid]",
    "[data-step=running]",
)
STOP_IF_SHOWN = """
if (!arguments[0].every((part) => document.querySelector(part))) return false;
window.stop();
for (let timer = setTimeout(() => {}); timer; timer--) clearTimeout(timer);
return true;
"""
"""Ends the stream and the page's timers, so that a slow capture still shows that moment."""
SLIDE_S = 0.6
"""The time in which new rows move to their places."""


def main(folder: str) -> None:
    """Write the picture of the devnet in a folder."""
    port = control.read(Path(folder)).keepers[0]["http_port"]
    with tempfile.TemporaryDirectory() as profile, chromium(Path(profile)) as browser:
        browser.look(WIDTH, HEIGHT, dark=True)
        browser.open(f"http://127.0.0.1:{port}/network")
        time.sleep(5)  # the rates of messages need a few events
        end = time.monotonic() + WAIT_S
        while not browser.run(STOP_IF_SHOWN, PARTS):
            if time.monotonic() > end:
                raise SystemExit(f"the page did not show enough auctions in {WAIT_S} s")
            time.sleep(0.2)
        time.sleep(SLIDE_S)
        browser.picture(PICTURE)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        raise SystemExit(__doc__)
    main(sys.argv[1])
