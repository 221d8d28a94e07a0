"""Format a backtest's results as table rows, as JSON, or as one HTML page.

The page loads nothing, so it can be mailed, archived, and read without a network.

Regret is the best possible profit less the actual one. `Score.places` holds the results per group
of tasks, such as one market.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from html import escape
from itertools import chain, cycle
from statistics import mean, stdev
from typing import Any

import msgspec

from keeper.common.amounts import truncated_dollars
from keeper.common.formatting import count
from policies.api import Kind
from policies.backtest.bonds import AuctionedBid
from policies.backtest.charts import COLOURS, Chart, Trace, html_of
from policies.backtest.network_terms import bond_value
from policies.backtest.score import Score
from policies.backtest.trial import Settings
from policies.signals import SignalHistory

UUSD_PER_USD = 1_000_000
PLOTS = (
    ("price", "Price, USD"),
    ("profit", "Net profit, USD"),
    ("bad_debt", "Bad debt, USD"),
    ("regret", "Regret, USD"),
    ("equity", "Equity of all accounts, USD"),
)


def format_usd(uusd: int) -> str:
    """Return µUSD as a table's cell, without the dollar sign."""
    return truncated_dollars(uusd).replace("$", "")


def format_percent(ppm: int) -> str:
    """Return ppm as per cent."""
    return f"{ppm / 10_000:,.2f} %"


def _seconds(time_ms: int) -> str:
    return f"{time_ms / 1000:,.1f} s"


def _count(value: int) -> str:
    return f"{value:,}"


ROWS: tuple[tuple[str, str, Callable[[int], str]], ...] = (
    ("executed", "liquidations executed", _count),
    ("tasks", "tasks opened", _count),
    ("lost", "lost to rivals", _count),
    ("void", "void: healed before execution", _count),
    ("reverted", "reverted: sale at a loss", _count),
    ("no_shows", "no-shows", _count),
    ("win_ppm", "awards won", format_percent),
    ("volume", "volume closed", format_usd),
    ("gross", "profit before auction prices", format_usd),
    ("paid", "auction prices paid", format_usd),
    ("gas", "gas paid", format_usd),
    ("net", "net profit", format_usd),
    ("rewards", "rewards for executing", format_usd),
    ("total", "net profit with rewards", format_usd),
    ("per_close", "net profit per liquidation", format_usd),
    ("predicted", "net profit predicted", format_usd),
    ("return_ppm", "return on own funds", format_percent),
    ("drawdown", "maximum drawdown", format_usd),
    ("max_inventory", "peak own funds in use", format_usd),
    ("bad_debt", "bad debt left", format_usd),
    ("regret", "regret", format_usd),
)
"""(field of `Score`, label, formatter) of each row for policies that bid."""
NETWORK_ROWS = (
    *(row for row in ROWS if row[0] not in ("void", "reverted", "return_ppm", "max_inventory")),
    ("bond", "peak bond locked", format_usd),
    ("wait_ms", "mean wait of a task for a bid", _seconds),
    ("collected_ppm", "bonuses that the network collects", format_percent),
)


OTHER_ROWS: tuple[tuple[str, str, Callable[[int], str]], ...] = (
    ("executed", "actions executed", _count),
    ("tasks", "opportunities", _count),
    ("lost", "missed, or done by others", _count),
    ("void", "refused: insufficient funds", _count),
    ("volume", "volume", format_usd),
    ("paid", "fees and bonuses paid", format_usd),
    ("net", "net profit", format_usd),
    ("return_ppm", "return on own funds", format_percent),
    ("drawdown", "maximum drawdown", format_usd),
)
"""The rows for policies that do not bid."""


HEDGE_ROWS: tuple[tuple[str, str, Callable[[int], str]], ...] = (
    ("inside_ppm", "time inside the band", format_percent),
    ("exposure", "average net exposure per asset", format_usd),
    ("tracking", "tracking error", format_usd),
    ("executed", "trades", _count),
    ("void", "refused by a venue", _count),
    ("volume", "volume", format_usd),
    ("paid", "fees paid", format_usd),
    ("gas", "gas paid", format_usd),
    ("funding", "funding earned", format_usd),
    ("net", "result of hedging", format_usd),
)
HEDGE_PLOTS = (
    ("price", "Price, USD"),
    ("equity", "Net exposure, USD"),  # the hedging simulator stores it in this series
    ("profit", "Result of hedging, USD"),
)


DUTY_ROWS: tuple[tuple[str, str, Callable[[int], str]], ...] = (
    ("tasks", "duties auctioned", _count),
    ("duties", "duties won", _count),
    ("lost", "lost to rivals", _count),
    ("executed", "rescues", _count),
    ("no_shows", "misses", _count),
    ("volume", "volume of rescues", format_usd),
    ("premiums", "premiums earned", format_usd),
    ("fees", "fees earned", format_usd),
    ("gas", "gas paid", format_usd),
    ("paid", "bridge fees paid", format_usd),
    ("penalties", "penalties paid", format_usd),
    ("net", "net profit", format_usd),
    ("return_ppm", "return on own funds", format_percent),
    ("bond", "peak bond required", format_usd),
    ("duty_return_ppm", "return on funds and bond", format_percent),
    ("yearly_premiums_ppm", "premiums a year, on funds and bond", format_percent),
    ("drawdown", "maximum drawdown", format_usd),
    ("max_inventory", "peak own funds in use", format_usd),
)
RECORDED_DUTY_ROWS = (
    *DUTY_ROWS[:3],
    ("premiums", "premiums awarded", format_usd),
    ("net", "net profit predicted", format_usd),
)
"""A node's record shows the auctions, but not the funds that another keeper's duties required."""
RECORDED_ORDER_ROWS = (
    ("tasks", "orders auctioned", _count),
    ("executed", "orders won", _count),
    ("lost", "lost to rivals", _count),
    ("volume", "volume", format_usd),
    ("paid", "rebates paid", format_usd),
    ("net", "net profit predicted", format_usd),
)
UNJUDGED_ROWS = (("ticks", "views answered", _count),)
DUTY_PLOTS = (*PLOTS[:2], ("equity", "Own funds on the loans' chain, USD"))


def _rows_of(
    settings: Settings | None, scores: Sequence[Sequence[Score]]
) -> tuple[tuple[str, str, Callable[[int], str]], ...]:
    if not scores[0][0].is_judged:
        return UNJUDGED_ROWS
    if scores[0][0].of_orders:
        return RECORDED_ORDER_ROWS
    if settings is None:
        return RECORDED_DUTY_ROWS if scores[0][0].of_duties else ROWS
    if settings.bond:
        return NETWORK_ROWS
    rows = {Kind.HEDGING: HEDGE_ROWS, Kind.PROTECTION: DUTY_ROWS}
    bids = settings.kind in (Kind.LIQUIDATION, Kind.OBSERVER)
    return rows.get(settings.kind, ROWS if bids else OTHER_ROWS)


def _cell(values: Sequence[int], format_value: Callable[[int], str]) -> str:
    """Return a value, or the mean over seeds with its standard error."""
    if len(values) == 1:
        return format_value(values[0])
    error = stdev(values) / len(values) ** 0.5
    return f"{format_value(round(mean(values)))} ± {format_value(round(error))}"


def rows(
    scores: Sequence[Sequence[Score]], settings: Settings | None = None
) -> list[tuple[str, ...]]:
    """Return (label, value per policy) lines; each policy has a score per seed."""
    lines = [
        (label, *(_cell([getattr(seed, name) for seed in seeds], format_value) for seeds in scores))
        for name, label, format_value in _rows_of(settings, scores)
    ]
    places = sorted({place for seeds in scores for place in seeds[0].places})
    return lines + [
        (f"net profit, {place}", *(_market_cell(seeds, place) for seeds in scores))
        for place in places
    ]


def _market_cell(seeds: Sequence[Score], place: str) -> str:
    market_scores = [seed.places[place] for seed in seeds if place in seed.places]
    if not market_scores:
        return "-"
    net = _cell([score.net for score in market_scores], format_usd)
    possible = mean(score.possible for score in market_scores)
    return f"{net} of {format_usd(round(possible))}" if possible else net


def hints(scores: Sequence[Sequence[Score]], settings: Settings | None) -> list[str]:
    """Return a sentence for each policy whose acts were refused, or that won nothing, and why."""
    sentences: list[str] = []
    if scores[0][0].of_duties:
        return [hint for first, *_ in scores for hint in _duty_hints(first)]
    if _rows_of(settings, scores) not in (ROWS, NETWORK_ROWS):
        return sentences
    for first, *_ in scores:
        if first.refused:
            sentences.append(
                f"{first.policy}: {first.refused:,} acts were refused, as a node would: they repay"
                " more than the own funds, close nothing, or have no steps"
            )
        if first.executed or first.no_shows:
            continue
        if not first.tasks:
            sentences.append(
                f"{first.policy}: no task opened, as no price move made an account liquidatable"
            )
        elif first.lost:
            sentences.append(
                f"{first.policy} won nothing: rivals bid more on all {first.lost} awards, or it"
                " skipped them; --export shows which"
            )
    return sentences


def _duty_hints(score: Score) -> Iterator[str]:
    if score.refused:
        yield (
            f"{score.policy}: {score.refused:,} bids were refused, as a node would: the duty is not"
            " in auction, the rebate is negative, or the bond is too small"
        )
    if not score.duties and score.policy != "observer":
        yield f"{score.policy} won no duty: rivals bid more, or it skipped; --export shows which"


def as_json(
    scores: Sequence[Sequence[Score]], settings: Settings | None, record: str
) -> dict[str, Any]:
    """Return the report as plain data. A node's record has no simulator settings."""
    policies = []
    for seeds in scores:
        row = seeds[0].table()
        if len(seeds) > 1:
            names = [name for name, _, _ in (*ROWS, *_rows_of(settings, scores))]
            row["seeds"] = {name: [getattr(seed, name) for seed in seeds] for name in names}
        policies.append(row)
    if settings is not None and settings.signals:  # its file stands for the values
        settings = msgspec.structs.replace(settings, signals=SignalHistory(settings.signals.file))
    return {
        "record": record,
        "settings": None if settings is None else msgspec.to_builtins(settings),
        "policies": policies,
    }


_STYLE = """body{font:15px system-ui,sans-serif;margin:2rem auto;max-width:760px;padding:0 1rem;
color:#111;background:#fff}table{border-collapse:collapse;width:100%}td,th{padding:.3rem .6rem;
text-align:right;border-bottom:1px solid #ddd;font-variant-numeric:tabular-nums}
td:first-child,th:first-child{text-align:left}figure svg{width:100%;height:auto}
figure text{font-size:11px;fill:#555}figure{margin:1.5rem 0}
.key{display:inline-block;width:.8em;height:.8em;margin:0 .3em 0 1em}
@media(prefers-color-scheme:dark){body{background:#111;color:#eee}td,th{border-color:#333}
figure text{fill:#aaa}}"""


def _rivals_text(settings: Settings) -> str:
    counts = Counter(rival.name for rival in settings.against)
    names = [f"{count(keepers, 'keeper')} with {name}" for name, keepers in counts.items()]
    for rival in settings.rivals:
        spread = f" ± {rival.spread_ppm / 10_000:g}" if rival.spread_ppm else ""
        names.append(f"{rival.name}, who bids {rival.share_ppm / 10_000:g}{spread} %")
    return f"against {' and '.join(names)}" if names else "without rivals"


def path_text(is_random: bool) -> str:
    """Return the words for the path inside a candle."""
    return "a random path in each candle" if is_random else "a path that reveals each candle's low"


def world_text(settings: Settings, rivals: str = "") -> str:
    """Return the words that name a simulated world. `rivals` replaces those for its rivals."""
    signals = f"; {settings.signals.describe()}" if settings.signals else ""
    return _market_text(settings, rivals or _rivals_text(settings)) + signals


def _market_text(settings: Settings, rivals: str) -> str:
    gas = f"the gas of {settings.chain.title()}" if settings.chain else "constant gas"
    if settings.kind is Kind.HEDGING:
        return "holdings drift for hours, and three venues hedge them"
    if settings.kind is Kind.DELEVERAGE:
        return f"liquidation after {settings.delay} unhealthy ticks"
    if settings.kind is Kind.PROTECTION:
        return f"a duty is auctioned for each loan and day, {rivals}; {gas}"
    if settings.bond:
        return f"a network with a bond of {settings.bond / bond_value(1):g} ETH, {rivals}; {gas}"
    accounts = "loans" if settings.only_loans else "loans and perps"
    return f"{accounts} without a bond, {rivals}; {gas}"


def page(
    scores: Sequence[Sequence[Score]],
    settings: Settings | None,
    record: str,
    remarks: Sequence[str] = (),
    headline: str = "",
) -> str:
    """Return the whole report as one HTML page, with assumptions and notes under the table."""
    firsts = [seeds[0] for seeds in scores]
    head = "".join(
        f'<th><span class="key" style="background:{colour}"></span>{escape(score.policy)}</th>'
        for colour, score in zip(cycle(COLOURS), firsts, strict=False)
    )
    body = "".join(
        "<tr>" + "".join(f"<td>{escape(cell)}</td>" for cell in line) + "</tr>"
        for line in rows(scores, settings)
    )
    by_rows: dict[object, Sequence[tuple[str, str]]] = {
        HEDGE_ROWS: HEDGE_PLOTS,
        UNJUDGED_ROWS: PLOTS[:1],
        DUTY_ROWS: DUTY_PLOTS,
        RECORDED_DUTY_ROWS: PLOTS[:2],
        RECORDED_ORDER_ROWS: PLOTS[:2],
    }
    plots = html_of(_charts(firsts, by_rows.get(_rows_of(settings, scores), PLOTS)))
    hashes = ", ".join(f"{escape(first.policy)} {first.decisions_hash}" for first in firsts)
    return document(
        f"Backtest of {record}",
        f"<h1>Backtest</h1><p>{escape(headline)}"
        f" Money in USD, times in UTC.</p><table><tr><th></th>{head}</tr>{body}</table>"
        f"<ul>{''.join(f'<li>{escape(remark)}</li>' for remark in remarks)}</ul>{plots}"
        f"<p>Decisions, hashed: {hashes}</p>",
    )


def document(title: str, body: str) -> str:
    """Return an HTML page with a title, which is text, and a body, which is markup."""
    return (
        '<!doctype html><html lang="en"><head><meta charset="utf-8">'
        f"<title>{escape(title)}</title><style>{_STYLE}</style></head><body>{body}</body></html>\n"
    )


def html_table(lines: Sequence[Sequence[object]]) -> str:
    """Return rows as a table of a page. The first row is the header."""
    rows = (
        "".join(f"<{tag}>{escape(str(cell))}</{tag}>" for cell in line)
        for at, line in enumerate(lines)
        for tag in ("td" if at else "th",)
    )
    return f"<table>{''.join(f'<tr>{row}</tr>' for row in rows)}</table>"


def text_table(lines: Sequence[Sequence[str]]) -> str:
    """Return rows as text, with the first column aligned left and the others right."""
    widths = [max(len(cell) for cell in column) for column in zip(*lines, strict=True)]
    return "\n".join(
        "  ".join(
            cell.rjust(width) if at else cell.ljust(width)
            for at, (cell, width) in enumerate(zip(line, widths, strict=True))
        )
        for line in lines
    )


def framed(page: str) -> str:
    """Return a page in a frame of its own, so that its style leaves a notebook alone."""
    return f'<iframe srcdoc="{escape(page)}" style="width:100%;height:60em;border:0"></iframe>'


def _charts(scores: Sequence[Score], plots: Sequence[tuple[str, str]]) -> list[Chart]:
    """Return the charts of a backtest. The policies' own values follow the price."""

    def trace(name: str, score: Score) -> Trace:
        unit = 10**8 if name == "price" else UUSD_PER_USD
        return Trace(score.policy, score.curves["at_ms"], [y / unit for y in score.curves[name]])

    price, *others = (
        Chart(title, [trace(name, score) for score in (scores[:1] if name == "price" else scores)])
        for name, title in plots
    )
    own = (
        Chart(name, [Trace(one.policy, *one.values[name]) for one in scores if name in one.values])
        for name in dict.fromkeys(name for score in scores for name in score.values)
    )
    return [price, *own, *others[:1], *chain(*map(_bond_charts, scores)), *others[1:]]


def _bond_charts(score: Score) -> Iterator[Chart]:
    """Yield every keeper's free bond and the policy's bids, if the backtest had a bond."""
    if score.free_bonds:
        traces = [
            Trace(name, score.curves["at_ms"], [free / UUSD_PER_USD for free in series])
            for name, series in score.free_bonds.items()
        ]
        yield Chart(f"Free bonds in the run of {score.policy}, USD", traces)

    def dots(label: str, field: str, bids: Sequence[AuctionedBid]) -> Trace:
        amounts = [getattr(bid, field) / UUSD_PER_USD for bid in bids]
        return Trace(label, [bid.at_ms for bid in bids], amounts, dots=True)

    if bids := score.bids:
        traces = [
            dots("asked", "asked", bids),
            dots("scaled", "scaled", [bid for bid in bids if bid.scaled != bid.asked]),
            dots("lowered", "counted", [bid for bid in bids if bid.counted < bid.scaled]),
            dots("best rival", "best_rival", [bid for bid in bids if bid.best_rival]),
            dots("price of a win", "price", [bid for bid in bids if bid.won]),
        ]
        yield Chart(f"Bids of {score.policy}, USD", traces)
