"""`keeper venue report`: real liquidations compared with this keeper's decisions, and RPC cost."""

from collections import Counter
from contextlib import closing
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.keeper_api import start_remedy
from keeper.cli.common.options import amount_option
from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_table
from keeper.cli.venue.borrowers import spec_of
from keeper.common.amounts import truncated_dollars
from keeper.common.errors import ConfigError
from keeper.common.formatting import sentence, short
from keeper.common.storage.store import Store
from keeper.liquidator.coverage import stored_coverage
from keeper.liquidator.dashboard import coverage_text, scoreboard_text
from keeper.liquidator.scores import USD_PER_MILLION_CALLS, ScoreboardStore, Verdict, monthly
from keeper.settings import config

MAX_REASONS = 5
"""The number of reasons that are listed, most frequent first."""
FULL_ADDRESS_WIDTH = 110
"""A narrower console shows abbreviated borrowers, so that each liquidation fits on one line."""
NO_ESTIMATE = (
    "A liquidation with an unknown expected profit is missing from the totals above."
    " `keeper status` shows the profit of all transactions that the keeper sent."
)


def report(
    venue: Annotated[
        str, typer.Argument(help="The venue's name in keeper.toml; all by default.")
    ] = "",
    home: Home = Path(),
    last: Annotated[int, typer.Option(min=0, help="How many liquidations to list.")] = 10,
    usd_per_million_calls: Annotated[
        float, amount_option("Your RPC provider's price in dollars.", maximum=10**6, whole=False)
    ] = USD_PER_MILLION_CALLS,
    as_json: JsonFlag = False,
) -> None:
    """Compare the liquidations that really happened with this keeper's decisions and RPC cost.

    `lead` is the number of blocks by which this keeper's transaction would have been earlier.
    `expected` is the profit that it expected.
    """
    settings = config.load(home.resolve())
    names = [spec_of(settings, venue).name] if venue else list(settings.venues)
    if not names:
        raise ConfigError("this keeper has no venue", remedy="add one with `keeper venue add`")
    if not settings.store_file.exists():
        raise ConfigError("this keeper has not run yet", remedy=start_remedy(settings.home))
    with closing(Store(settings.store_file, read_only=True)) as store:
        if not store.read("SELECT 1 FROM schema WHERE name = 'venue_scores'"):
            raise ConfigError(
                "no liquidator has run on Aave v3 or Morpho Blue yet",
                remedy=start_remedy(settings.home),
            )
        reports: list[dict[str, Any]] = [
            _report(ScoreboardStore(store, name), last, usd_per_million_calls)
            | stored_coverage(store, name)
            for name in names
        ]
    if as_json:
        print_json(dict(zip(names, reports, strict=True)))
        return
    for name, venue_report in zip(names, reports, strict=True):
        text = scoreboard_text(venue_report, usd_per_million_calls)
        console().print(f"{name}: {sentence(text)}", markup=False)
        if coverage := coverage_text(venue_report):
            console().print(
                f"The keeper can liquidate only the borrowers that it knows; {coverage}."
            )
        if venue_report["last"]:
            print_scores(venue_report["last"])
        if any(map(_lacks_estimate, venue_report["last"])):
            console().print(NO_ESTIMATE)
        if venue_report["reasons"]:
            print_table(
                ("count", "why not"), [(n, reason) for reason, n in venue_report["reasons"].items()]
            )


def _report(store: ScoreboardStore, last: int, price: float) -> dict[str, Any]:
    # A score compares one real liquidation with this keeper's decision. Its verdict is WON if the
    # transaction was this keeper's, and its `key` ends with the borrower's address.
    summary, scores = store.summary(), store.scores()
    reasons = Counter(score.reason for score in scores if score.reason)
    return {
        **summary,
        **monthly(summary, price),
        "reasons": dict(reasons.most_common(MAX_REASONS)),
        "last": [asdict(score) for score in scores[:last]],
    }


def _lacks_estimate(score: dict[str, Any]) -> bool:
    return score["verdict"] == Verdict.WON and not score["expected"]


def print_scores(scores: list[dict[str, Any]]) -> None:
    """Print one line for each liquidation, without the columns that are empty in all of them."""
    rows = [_row(score, abbreviate=console().width < FULL_ADDRESS_WIDTH) for score in scores]
    columns = [name for name in rows[0] if any(row[name] for row in rows)]
    print_table(columns, [[row[name] for name in columns] for row in rows])


def _row(score: dict[str, Any], *, abbreviate: bool) -> dict[str, str]:
    lead = "" if score["lead"] is None else f"{score['lead']:+d}"
    expected = truncated_dollars(score["expected"]) if score["expected"] else ""
    expected = "unknown" if _lacks_estimate(score) else expected
    borrower = score["key"][-20:]
    return {
        "block": str(score["block"]),
        "borrower": short(borrower) if abbreviate else "0x" + borrower.hex(),
        "repaid": truncated_dollars(score["repaid"]),
        "this keeper": score["verdict"].replace("_", " "),
        "lead": lead,
        "expected": expected,
    }
