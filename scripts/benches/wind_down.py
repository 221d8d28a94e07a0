"""Measure whether everybody gets their money out of a network, at 16 minutes to finality.

`--part` selects parts; by default all run. The members run only for about 25 s after each step of
finality that matters, so times are upper bounds.
"""

import argparse
import json
import subprocess
import sys
from typing import Any

from scripts.benches._figure import at_least, at_most, figure
from scripts.benches.trader import AFTER_FINAL_S
from tests.support.campaign_equal_lenders import Fault, Story, gains_in, hedge_gain

FINAL_S, LENT_USD = 960, 3_000_000
HOUR_S = 3_600
POSITION_USD, MOVE = 2_400_000, 0.08
"""Those of the story `retired_feed`."""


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


def stale_token(members: int) -> None:
    """A lender leaves a pool with 13 % in a token that has no price. Members are modelled."""
    stories = {
        "a stale token": Story(Fault.STALE_TOKEN, 0.08, 0.15, resumes_after_s=4 * HOUR_S),
        "a lying leader": Story(Fault.LYING_LEADER, 0, 0.0099, resumes_after_s=3 * HOUR_S // 2),
    }
    for cause, story in stories.items():
        name = f"a leaver's value per share against a stayer's, with {cause}"
        gains = gains_in(story)
        at_most(name, 100 * abs(gains.leaver) / gains.stayer, "%", 0.1)


def retired_feed(members: int) -> None:
    """Ether rises by 8 % after the venue's feed has stopped. It resumes soon after three days."""
    seen = play("retired_feed", members)
    at_most("gain of a late lender", seen["newcomer_usd"], "USD", 0)
    at_most("gain of a hedged owner", seen["owner_usd"], "USD", 0)
    figure("from its wind-down to the members' last", seen["lag_s"], "s")
    gain = hedge_gain(POSITION_USD, MOVE)
    figure("gain of a hedged owner if the feed resumes in that time", gain, "USD")


PARTS = {
    part.__name__: part
    for part in (end, old_backups, forgotten, distance, stale_token, retired_feed)
}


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
