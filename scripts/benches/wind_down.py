"""Measure whether everybody gets their money out of a network, at 16 minutes to finality.

`--part` selects parts; by default all run.
"""

import argparse
import json
import subprocess
import sys
from typing import Any

from scripts.benches._figure import at_least, at_most, figure
from scripts.benches.trader import AFTER_FINAL_S

FINAL_S, LENT_USD = 960, 3_000_000
HOUR_S, MONTH_S = 3_600, 30 * 86_400


def play(story: str, members: int) -> Any:
    """Return the results of a story, which runs in its own process."""
    arguments = map(str, (story, members, FINAL_S, LENT_USD))
    command = [sys.executable, "-m", "scripts.benches._wind_down_stories", *arguments]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)


def end(members: int) -> None:
    """All members restore fresh backups, and the network then ends."""
    seen = play("end", members)
    for party, dollars in seen["left_usd"].items():
        at_most(f"not in the wallet of {party}", abs(dollars), "USD", 0.99)
    at_least("in the lender's wallet", seen["lender_usd"], "USD", LENT_USD)
    at_least("share of each bond that returns", seen["bonds_returned"], "", 1)
    for account, dollars in seen["unowned_usd"].items():
        figure(f"left in the {account} account", dollars, "USD")
    figure("largest withdrawal, parts", seen["parts"], "")
    figure("largest withdrawal, shown", seen["shown_s"] / HOUR_S, "h")
    figure("largest withdrawal, taken", seen["taken_s"] / HOUR_S, "h")
    error = abs(seen["taken_s"] / seen["shown_s"] - 1)
    at_most("largest withdrawal, against its schedule", 100 * error, "%", 20)
    at_most("$5,000 meanwhile, beyond its finality", seen["small_s"], "s", AFTER_FINAL_S)
    at_least("collateral that exits without keepers", 100 * seen["exit_share"], "%", 100)


def old_backups(members: int) -> None:
    """All members return to backups, after which payments were made."""
    seen = play("old_backups", members)
    at_least("age of the backups", seen["age_s"] / 60, "min", 60)
    at_least("executed decisions that they lack", seen["lost_decisions"], "", 1)
    for party, dollars in seen["change_usd"].items():
        discount = seen["discount_usd"] if party == "loser" else 0  # the rules return it
        at_most(f"gain of {party} from the restore", dollars, "USD", 0.99 + discount)
    for owner in ("other", "paid", "credited"):
        figure(
            f"next withdrawal of the {owner} owner, within", seen["waits_s"][owner] / HOUR_S, "h"
        )
    at_most("members that still report a stolen key", seen["stolen"], "", 0)


def forgotten(members: int) -> None:
    """One trader does not close."""
    seen = play("forgotten", members)
    figure("forgotten position", seen["position_usd"], "USD")
    figure("lender's money that it keeps in the pool", seen["kept_usd"], "USD")


def distance(members: int) -> None:
    """One member is 150 ms from the others."""
    seen = play("distance", members)
    at_least("round trip of the distant member", seen["round_trip_ms"], "ms", 299)
    at_least("its rewards, against a near member's", 100 * seen["rewards_share"], "%", 95)
    figure("the share of observations that it sees", 100 * seen["observed_share"], "%")
    figure(
        "an idle member's messages to peers", seen["sent_bytes_per_s"] * MONTH_S / 1e9, "GB/month"
    )


PARTS = {part.__name__: part for part in (end, old_backups, forgotten, distance)}


def main() -> None:
    """Run the selected parts."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", action="extend", nargs="+", choices=PARTS)
    parser.add_argument("--members", type=int, default=4)
    arguments = parser.parse_args()
    for part in arguments.part or PARTS:
        PARTS[part](arguments.members)


if __name__ == "__main__":
    main()
