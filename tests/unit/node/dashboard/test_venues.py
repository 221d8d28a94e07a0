"""The dashboard names the scan's progress, what is skipped, and whether liquidating would pay."""

from keeper.node.dashboard.venues import scoreboard_text, venue_summary

SUMMARY = {
    "observed_s": 3 * 86_400,
    "calls_a_day": 130_000,
    "liquidations": {"later": 40, "earlier": 2},
    "ahead_uusd": 12_000_000,
    "contested_uusd": 0,
}


def test_profit_and_rpc_cost_are_compared_per_month():
    assert scoreboard_text(SUMMARY) == (
        "42 liquidations on the chain in 72.0 hours (this keeper: 2 earlier, 40 later);"
        " expected profit $12.00 where it was first and $0.00 where it tied;"
        " being first would earn $120.00 a month;"
        " 130,000 RPC calls a day on this chain cost about $45.63 a month"
    )


def test_nothing_is_projected_from_a_short_run():
    assert "a month" not in scoreboard_text(SUMMARY | {"observed_s": 60, "calls_a_day": 0})


def test_progress_and_skipped_markets_are_named():
    row = dict.fromkeys(("people", "near", "predicted_uusd", "realised_uusd", "kept_uusd"), 0)
    row |= {"acts": {}, "notes": "", "trouble": "", "scan_ppm": 420_000, "unread": 7}
    row |= {"skipped": dict.fromkeys("abcd", "its oracle fails"), "skipped_count": 300}
    text = venue_summary(row)
    assert "scan for borrowers is at 42 %; 7 positions still to be read" in text
    assert text.endswith("c (its oracle fails) and 297 more")
