"""The liquidator's state on each venue, as text for `keeper status` and the dashboard.

In a venue's status, "people" counts the borrowers, "acts" counts the liquidation attempts by
outcome, and "trouble" is the current error. Bids are for the right to liquidate right after an
oracle's price update. "uusd" is millionths of a dollar. The scoreboard compares this keeper's
timing with the liquidations that happened on the chain, and gives each a `Verdict`.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from keeper.common.amounts import truncated_dollars
from keeper.common.formatting import count, duration, sentence
from keeper.common.json_object import Json
from keeper.liquidator.scores import USD_PER_MILLION_CALLS, Verdict, monthly, timed_uusd
from keeper.node.dashboard.objects import StateRow
from keeper.node.monitoring.alerts import Urgency

BID_LABELS = {
    "told": "would have been sent",
    "won": "won",
    "lost": "lost",
    "reverted": "reverted",
    "missed": "came too late",
}
VERDICT_LABELS = {
    Verdict.WON: "won",
    Verdict.EARLIER: "earlier",
    Verdict.SAME_BLOCK: "in the same block",
    Verdict.LATER: "later",
    Verdict.DECLINED: "declined",
    Verdict.MISSED: "missed",
}
MAX_SHOWN_SKIPS = 3
"""Positions, markets and sales that are named in the text; `keeper status --json` has the rest."""


def venue_summary(venue: Mapping[str, Any]) -> str:
    """Summarize one liquidator's borrowers, actions, earnings and problems."""
    if "people" not in venue:
        return f"not opened yet: {venue['trouble']}"
    return "; ".join(filter(None, _summary_clauses(venue)))


def venue_rows(venue_statuses: Iterable[Mapping[str, Any]]) -> list[Json[StateRow]]:
    """Return the rows of the page's table of venues."""
    return [
        StateRow(
            id=venue["venue"],
            name=venue["venue"],
            state=Urgency.SOON if venue["trouble"] else Urgency.FINE,  # SOON is a warning
            label="not read" if venue["trouble"] else "read",
            explanation=sentence(venue_summary(venue)),
        ).json()
        for venue in venue_statuses
    ]


def _summary_clauses(venue: Mapping[str, Any]) -> Iterator[str]:
    yield f"{count(venue['people'], 'borrower')} known, {venue['near']} near liquidation"
    if venue.get("scan_ppm", 10**6) < 10**6:
        yield f"the scan for borrowers is at {venue['scan_ppm'] // 10**4} %"
    yield coverage_text(venue)
    if "auctioned_ppm" in venue:
        yield auction_text(venue)
    if venue.get("unread"):
        yield f"{count(venue['unread'], 'position')} still to be read"
    yield ", ".join(f"{number} {outcome}" for outcome, number in venue["acts"].items())
    if venue["predicted_uusd"] or venue["realised_uusd"]:
        earned = truncated_dollars(venue["realised_uusd"])
        expected = truncated_dollars(venue["predicted_uusd"])
        yield f"{earned} earned of {expected} expected"
    if venue["kept_uusd"]:
        yield f"{truncated_dollars(venue['kept_uusd'])} kept unsold"
    if left := venue.get("left"):
        named = [f"{row['borrower']} ({row['reason']})" for row in left[:MAX_SHOWN_SKIPS]]
        more = venue["left_count"] - len(named)
        yield f"still liquidatable: {', '.join(named)}" + (f" and {more} more" if more else "")
    if venue.get("pushed_prices") is not None:
        yield f"{count(venue['pushed_prices'], 'price')} pushed"
    if venue.get("lost_gas_uusd"):
        yield f"{truncated_dollars(venue['lost_gas_uusd'])} of today's limit on lost gas is used"
    yield bids_summary(venue)
    if "scoreboard" in venue:
        # The profit of the liquidations that it won is already in the clause on its earnings.
        has_unsent = venue["scoreboard"]["liquidations"].keys() & {
            Verdict.EARLIER,
            Verdict.SAME_BLOCK,
        }
        yield scoreboard_text(venue["scoreboard"], with_profit=bool(has_unsent))
    if skipped := venue.get("skipped"):
        named = [
            f"{subject} ({reason})" for subject, reason in list(skipped.items())[:MAX_SHOWN_SKIPS]
        ]
        more = venue["skipped_count"] - len(named)
        yield f"skipped: {', '.join(named)}" + (f" and {more} more" if more else "")
    yield str(venue["notes"])
    yield str(venue["trouble"])


def coverage_text(venue: Mapping[str, Any]) -> str:
    """Return which share of the debt the known borrowers owe; empty if it is not measured."""
    if (ppm := venue.get("coverage_ppm")) is None:
        return ""
    debt = "the market's debt" if venue.get("all_markets", True) else "the known markets' debt"
    return f"they owe {ppm // 1_000 / 10:g} % of {debt}"


def auction_text(venue: Mapping[str, Any]) -> str:
    """Return which share of the debt is behind auctioned feeds, and the reaction time there."""
    ppm = venue["auctioned_ppm"]
    if ppm is None:
        return "the share of the debt behind auctioned price feeds is not known yet"
    if not ppm:
        return "no debt is behind a price feed with a known auction"
    share = f"{round(ppm / 10_000, 1):g} %" if ppm >= 1_000 else "under 0.1 %"
    return (
        f"{share} of the debt is behind auctioned price feeds (Chainlink SVR): the winning bidder"
        " liquidates first there, and this keeper reacts to an unsold update in about"
        f" {venue['auctioned_reaction_ms']:,} ms"
    )


def scoreboard_text(
    summary: Mapping[str, Any],
    usd_per_million_calls: float = USD_PER_MILLION_CALLS,
    *,
    with_profit: bool = True,
) -> str:
    """Return how this keeper compares with the real liquidators, and the cost of its RPC calls."""
    verdicts, month = summary["liquidations"], monthly(summary, usd_per_million_calls)
    seconds = summary["observed_s"]
    period = f"{seconds / 3600:.1f} hours" if seconds >= 3600 else duration(seconds)
    parts = [f"{count(sum(verdicts.values()), 'liquidation')} on the chain in {period}"]
    if verdicts:
        verdict_counts = [
            f"{verdicts[key]} {text}" for key, text in VERDICT_LABELS.items() if key in verdicts
        ]
        parts[0] += f" (this keeper: {', '.join(verdict_counts)})"
    if with_profit and verdicts.keys() & {Verdict.WON, Verdict.EARLIER}:
        ahead = truncated_dollars(timed_uusd(summary))
        parts.append(f"those in which it was first were worth about {ahead} after gas")
    if with_profit and Verdict.SAME_BLOCK in verdicts:
        tied = truncated_dollars(summary["contested_uusd"])
        parts.append(f"those in the same block were worth about {tied} after gas")
    if lost := summary.get("lost_races_uusd"):
        parts.append(f"lost races cost about {truncated_dollars(lost)} of gas")
    if untimed := summary.get("untimed"):
        parts.append(f"an older release scored {untimed} as earlier, which are left out")
    if with_profit and (gwei := summary.get("busiest_day_gwei")):
        parts.append(f"its busiest day needed {gwei / 1e9:.2g} of the native token for gas")
    if (profit := month["profit_a_month_uusd"]) is not None:
        parts.append(f"being first would earn {truncated_dollars(profit)} a month")
    if (cost := month["rpc_cost_a_month_uusd"]) is not None:
        calls = f"{summary['calls_a_day']:,} RPC calls a day on this chain"
        parts.append(f"{calls} cost about {truncated_dollars(cost)} a month")
    return "; ".join(parts)


def bids_summary(venue: Mapping[str, Any]) -> str:
    """Summarize the outcomes of bids for price updates; empty if no auction is configured."""
    auction = venue.get("auction")
    if auction is None:
        return ""
    ended = [
        f"{auction['bids'][outcome]} {label}"
        for outcome, label in BID_LABELS.items()
        if outcome in auction["bids"]
    ]
    updates = f"{count(auction['updates'], 'auctioned price update')} seen"
    text = f"{updates}, bids: {', '.join(ended) or 'none yet'}"
    earned = auction["realised_uusd"]
    return text + (f", {truncated_dollars(earned)} earned from bids" if earned else "")
