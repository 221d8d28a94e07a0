"""Format a scenario's report as labelled values with units.

The keys and values of `--json` and `--report` are released, and are not changed here. Several
scenarios use one key for different things, so each scenario has its own table of lines.

A guarded position's twin is the same position without a guard.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from keeper.common.amounts import truncated_dollars
from keeper.common.formatting import count, native_amount
from keeper.common.units import PPM

Format = Callable[[Any], str]
Lines = Mapping[str, tuple[str, Format]]
"""A report's key → its label and the format of its value."""

VERDICT_KEYS = ("ok", "failed")
"""The keys that the last line of the output shows."""


def _number(value: float | None) -> str:
    return "unknown" if value is None else f"{value:,}"


def _yes_or_no(value: object) -> str:
    return "yes" if value else "no"


def _dollars(value: float) -> str:
    return truncated_dollars(round(value * PPM))


def _listed(items: Iterable[object]) -> str:
    return ", ".join(map(str, items)) or "none"


def _one_per_line(items: Iterable[str]) -> str:
    return "\n".join(items) or "none"


def _named(format_value: Format, **names: str) -> Format:
    """Return the format of a mapping as "name value" pairs. `names` replaces keys."""
    return lambda values: _listed(
        f"{names.get(key, key)} {format_value(value)}" for key, value in values.items()
    )


def _by_chain(format_value: Format) -> Format:
    return lambda values: _listed(
        f"{format_value(value)} on chain {chain}" for chain, value in values.items()
    )


def _percentiles(unit: str, decimals: int = 1) -> Format:
    """Return the format of p50 and p99, which are both 0 if there was nothing to measure."""
    named = _named(lambda value: f"{value:,.{decimals}f} {unit}", p50="median")
    return lambda values: named(values) if any(values.values()) else "not measured"


def _native(wei: int) -> str:
    return f"{native_amount(wei)} native tokens"


_SHARED: Lines = {
    "chains": ("Chains", _number),
    "keepers": ("Keepers", _number),
    "conserved": ("Funds add up on all chains", _yes_or_no),
    "client": ("Chains' node", str),
    "unexpected_rpc_errors": (
        "Unexpected RPC errors",
        lambda errors: "; ".join(f"{times} × {text}" for text, times in errors.items()) or "none",
    ),
}
LIQUIDATION: Lines = {
    "views_final": ("Views finalized", _number),
    "seals_verified": ("Seals verified by contracts", _by_chain(_number)),
    "liquidatable": ("Accounts below maintenance", _number),
    "liquidated": ("Of these, liquidated", _number),
    "healthy_touched": ("Healthy accounts liquidated", _number),
    "claims_paid": ("Losses paid from collateral", _number),
    "tasks_executed": ("Liquidations, full or partial", _number),
    "double_executions": ("Liquidations executed twice", _number),
    "keeper_restarts": ("Keepers killed and restarted", _number),
    "tick_to_final_ms": ("Time to finalize a view", _percentiles("ms", 0)),
    "order_to_fill_s": ("Order to fill", _percentiles("s")),
    "orders_ended": ("Orders", _named(_number, quoted="filled at a quote")),
    "shock_to_award_s": ("Price fall to auction award", _percentiles("s")),
    "shock_to_claim_s": ("Price fall to loss paid", _percentiles("s")),
    "gas": ("Mean gas used", _named(_number, execute="liquidation")),
    "transactions_per_task": ("Transactions per liquidation", lambda value: f"{value:.2f}"),
    "extra_transactions": ("Extra transactions", _one_per_line),
    "withdrawn_uusd": ("Withdrawals", _named(truncated_dollars, asked="requested", got="paid")),
}
UPGRADE: Lines = {
    **LIQUIDATION,
    "rule_sets": ("Rule sets", lambda numbers: ", then ".join(map(str, numbers))),
    "keepers_upgraded": ("Keepers that ran the old program", _number),
    "split_views_per_s": ("Views skipped a second without a quorum", str),
    "seal_after_quorum_s": ("From the quorum's last start to a seal", lambda s: f"{s} s"),
    "positions_kept": ("Positions preserved", _number),
    "positions_changed": ("Positions changed", _number),
    "requests_in_flight": ("Served through the upgrade", _named(_number)),
    "owned_alike": ("Balances preserved", _number),
    "owned_otherwise": ("Balances changed", _number),
    "left_in_old_vaults": ("Left in the old vaults", lambda units: count(units, "base unit")),
    "views_while_moving": ("Views during the migration", _number),
    "equities_while_moving": ("Distinct total equities in them", _number),
}
GUARD: Lines = {
    "guarded_saved": ("Guarded account saved", _yes_or_no),
    "lowest_health": ("Its lowest health factor", lambda value: f"{value:.3f}"),
    "guarded_liquidated": ("Guarded account liquidated", _yes_or_no),
    "unguarded_liquidated": ("Unguarded loans liquidated (twin and others)", _number),
    "profit_predicted": ("Liquidation profit, predicted", _dollars),
    "profit_realised": ("Liquidation profit, realized", _dollars),
    "transfers": ("Bridge transfers for rescues", _number),
    "latency": ("Slowest bridge transfer", lambda seconds: f"{seconds:,} s"),
    "unwound": ("Unwinds (collateral sold to repay)", _number),
    "withdrawn": ("Unused funds withdrawn", _dollars),
}
CRASH_NIGHT: Lines = {
    **GUARD,
    "unguarded_liquidated": ("Unguarded twin liquidated", _yes_or_no),
    "false_green_s": ("Longest wrong green status", lambda seconds: f"{seconds:,} s"),
    "gas_advised_wei": ("Gas advised and given", _native),
}
FOUNDING: Lines = {
    "founding_commands": ("Commands to found the network", _number),
    "further_falls": ("Further falls until the keeper without a seat won", _number),
    "unseated_awards": ("Liquidations by the keeper without a seat", _number),
    "unseated_bids": ("Its bids", _number),
    "unseated_bids_uncertified": ("Its bids that came too late", _number),
    "members_paid": ("Members paid", _number),
    "member_rewards_uusd": ("Member rewards", truncated_dollars),
    "member_refunds_uusd": ("Gas refunds to members", truncated_dollars),
    "replaced": ("It replaced the member that left", _yes_or_no),
    "relayed_links": ("Relayed peer links", _number),
    "dial_back": (
        "Dial-back checks",
        lambda grades: _listed(f"keeper-{at} {grade}" for at, grade in grades.items()),
    ),
}
BASIS: Lines = {
    "guarded_liquidated": ("Guarded pair liquidated", _yes_or_no),
    "unguarded_liquidated": ("Unguarded twin liquidated", _yes_or_no),
    "max_open_delta_usd": ("Largest open delta after a price move", _dollars),
    "delta_band_usd": ("Open delta allowed", _dollars),
    "peak_delta_between_legs_usd": ("Largest delta during a reduction", _dollars),
    "size_kept": ("Size of the pair kept", lambda share: f"{share * 100:.1f} %"),
    "spot_kept": ("Spot ether kept", lambda share: f"{share * 100:.1f} %"),
    "deposits": ("Deposits to the exchange", _number),
    "orders": ("Orders on the exchange", _number),
}
STANDBY: Lines = {
    "orders": ("Standby orders", _number),
    "rebated": ("Duties whose premium a second bid lowered", _number),
    "rescued": ("Loans rescued", _number),
    "guarded_liquidated": ("Loans with an order that were liquidated", _number),
    "unguarded_liquidated": ("Loans without an order that were liquidated", _number),
    "claims_paid": ("Rescues repaid from a lock", _number),
    "penalties_paid": ("Penalties paid", _number),
    "compensation_wei": ("The owner's part of them", _native),
    "returned_on_cancel_uusd": ("Returned to the owner who cancelled", truncated_dollars),
    "escaped": ("Locks taken back without the committee", _number),
}
ARENA: Lines = {
    "auctions": ("Liquidations auctioned and executed", _number),
    "last_third_auctions": ("Of these, in the last third", _number),
    "winners": ("Keepers that won", _number),
    "orders": ("Cross-chain orders", _number),
    "orders_filled": ("Of these, filled", _number),
    "joiner_wins": ("Wins of the keeper that joined", _number),
    "joiner_awards": ("Its awards, with voided ones", _number),
    "joiner_awards_without_rival": ("Of these, without a rival's bid", _number),
    "resumed": ("Stopped and continued", _yes_or_no),
    "ledger_error_usd": ("Its ledger differs from its holdings by", _dollars),
    "backtest_auctions": ("Auctions backtested on its record", _number),
    "backtest_mismatches": ("Of these, with another outcome", _number),
    "backtest_profit_ratio": ("Backtested relative to real profit", "{:.3f}".format),
    "backtest_profit_ratios": (
        "The same for each policy",
        lambda ratios: ", ".join(f"{kind} {ratio:.3f}" for kind, ratio in ratios.items()),
    ),
}
TRADER: Lines = {
    "traders": ("Traders", _number),
    "credit_s": ("Slowest credit on final collateral", lambda seconds: f"{seconds:,} s"),
    "answered": ("Traders that answered a margin call", _number),
    "answered_too_late": ("Of these, liquidated in a faster fall", _number),
    "liquidated_while_healthy": ("Healthy accounts that got an award", _number),
    "passive_liquidated": ("Passive traders liquidated", _number),
    "stops_reached": ("Stop losses that the price reached", _number),
    "stops_filled": ("Of these, filled by keepers", _number),
    "lowest_equity_usd": ("Lowest equity left", _dollars),
    "bad_debt_usd": ("Bad debt", _dollars),
}


def report_rows(lines: Lines, report: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the label and the text of each figure, in the report's order.

    A figure without a line is shown as JSON under its key, so that no result of a run is lost.
    """
    for key, value in report.items():
        if key not in VERDICT_KEYS:
            label, format_value = {**_SHARED, **lines}.get(key, (key, json.dumps))
            yield label, format_value(value)
