"""The dashboard names the scan's progress, what is skipped, and whether liquidating would pay."""

from keeper.liquidator.dashboard import scoreboard_text, venue_summary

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
        " those in which it was first were worth about $12.00 after gas;"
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


def test_ties_are_valued_only_if_there_are_any():
    tied = SUMMARY | {"liquidations": {"same_block": 1}, "contested_uusd": 5_000_000}
    assert "block); those in the same block were worth about $5.00 after" in scoreboard_text(tied)


def test_the_status_of_a_live_keeper_has_one_expected_profit():
    row = {"people": 5, "near": 0, "acts": {}, "notes": "", "trouble": "", "kept_uusd": 0}
    row |= {"predicted_uusd": 12_000_000, "realised_uusd": 11_000_000}
    won = SUMMARY | {"liquidations": {"won": 2}, "observed_s": 60, "calls_a_day": 0}
    assert venue_summary(row | {"scoreboard": won}) == (
        "5 borrowers known, 0 near liquidation; $11.00 earned of $12.00 expected;"
        " 2 liquidations on the chain in 60 s (this keeper: 2 won)"
    )
    assert "were worth about $12.00" in venue_summary(row | {"scoreboard": SUMMARY})
