"""The scenarios of `keeper devnet up`, each with its options and the function that runs it.

The standalone keeper's scenarios are imported when they run, so that a network's devnet does not
load the guard.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from keeper.cli.devnet import running
from keeper.cli.devnet.lifetime import CACHE
from keeper.cli.devnet.session import DevnetSession, Figures, UpOptions
from keeper.common.units import ceil_div
from keeper.devnet import previous_release, saved
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import read_series
from keeper.devnet.scenarios import founding, liquidation, report_text, trader, upgrade
from keeper.devnet.scenarios.arena import game as arena
from keeper.devnet.scenarios.arena import market as arena_market
from keeper.devnet.scenarios.trader_prices import crash_steps
from keeper.devnet.sizing import MAX_TRADERS, ORDINARY_TRADERS

MAX_SERIES = 40
"""Prices replayed from a file: about one a block, so a replay ends within a minute."""
MANY_TRADERS = f"more than {ORDINARY_TRADERS:,} traders"
NETWORK_OPTIONS = frozenset(
    (
        "--keep",
        "--shock",
        "--prices",
        "--bond",
        "--aave",
        "--coins",
        "--light-client",
        "--rpc-profile",
    )
)
"""What a scenario on an ordinary network supports."""
_AT_SIZE = NETWORK_OPTIONS | {"--finality", MANY_TRADERS}
_REPLAY_OPTIONS = frozenset(("--keep", "--prices", "--bond", "--aave"))


def fall_or_rise(path: Path) -> tuple[int, ...]:
    """Return at most `MAX_SERIES` prices of a file, up to the one farthest from its first.

    The report judges the accounts at the last price, so a recovery must not follow.
    """
    series = read_series(path)
    last = max(range(len(series)), key=lambda index: abs(series[index] - series[0]))
    return (*series[: last : ceil_div(last + 1, MAX_SERIES - 1)], series[last])


@dataclass(frozen=True, slots=True)
class DevnetScenario:
    """A scenario of `keeper devnet up`.

    Args:
        summary: its line in the help.
        run: plays it in a session.
        lines: the labels of its report.
        takes: the options that it supports, among those that some scenario does not.
        takes_if_kept: further ones with --keep.
        advice: what to do instead of an option that it does not support.
        chains: the least and the most chains, to which --chains is adjusted.
        traders: the numbers of traders with which it can play.
        tick_s: its tick without --tick, if that is not the devnet's.
        needs_anvil: it saves its chains, or sets code and balances on them.
        needs_ccxt: its keeper trades at an exchange, which needs the extra `exchanges`.
        needs_prices: it replays a real day.
        read_prices: returns the prices of --prices through which it goes.
        resume: returns the game with which its stopped devnet plays on.
        continues_any: any stopped devnet can continue under its name, and then plays nothing.
    """

    summary: str
    run: Callable[[DevnetSession, UpOptions], None]
    lines: report_text.Lines = field(default_factory=dict)
    takes: Collection[str] = NETWORK_OPTIONS
    takes_if_kept: Collection[str] = ()
    advice: Mapping[str, str] = field(default_factory=dict)
    chains: tuple[int, int] = (2, 4)
    traders: range = range(1, MAX_TRADERS + 1)
    tick_s: float | None = None
    needs_anvil: bool = False
    needs_ccxt: bool = False
    needs_prices: bool = False
    read_prices: Callable[[Path], tuple[int, ...]] = fall_or_rise
    resume: Callable[[DevnetSession, saved.Setup, Path | None], arena.Arena] | None = None
    continues_any: bool = False


def _liquidation(session: DevnetSession, options: UpOptions) -> None:
    session.play_on_network(options, liquidation.run)


def _calm(session: DevnetSession, options: UpOptions) -> None:
    _liquidation(session, replace(options, market=replace(options.market, shock_ppm=0)))


def _idle(session: DevnetSession, options: UpOptions) -> None:
    async def start(cluster: Cluster, *_: object) -> Figures:
        await cluster.wait("a sealed view", liquidation.all_sealed, 60)
        return {"ok": True, "keepers": len(cluster.keepers)}

    session.play_on_network(options, start)


def _trader(session: DevnetSession, options: UpOptions) -> None:
    session.play_on_network(options, trader.run, adjust=trader.parameters)


def _upgrade(session: DevnetSession, options: UpOptions) -> None:
    if options.old_keeper:
        program: Path | None = options.old_keeper.absolute()
    elif not (
        program := previous_release.program_from_history(session.folder / "previous-release")
    ):
        session.progress.announce(
            "this is no git checkout, so without --old-keeper the keepers only restart"
        )
    session.play_on_network(
        options,
        upgrade.run,
        old_keeper=program,
        adjust=upgrade.parameters,
        hourly=upgrade.HOURLY_LIMIT,
    )


def _arena(session: DevnetSession, options: UpOptions) -> None:
    replay = arena_market.PriceReplay(arena_market.read_steps(options.prices))
    replay.save(session.folder)
    progress = session.progress
    game = arena.Arena(replay, options.market.traders, options.market.seed, progress.announce)
    start = session.network(
        options,
        may_continue=options.directory is not None or not options.keep,
        playground=True,
        strategies=arena_market.STRATEGIES,
        adjust=arena_market.parameters,
        history=arena.HISTORY,
    )
    if options.keep:
        session.play(partial(running.keep, start, game, progress, session.finish))
    else:
        resume = partial(running.continued, session.folder, CACHE, progress)
        session.play(partial(game.run, start, resume, options.duration_s))


def _resume_arena(session: DevnetSession, setup: saved.Setup, prices: Path | None) -> arena.Arena:
    replay = (
        arena_market.PriceReplay(arena_market.read_steps(prices))
        if prices
        else arena_market.PriceReplay.load(session.folder)
    )
    traders, seed = int(setup.options["traders"]), int(setup.options["seed"])
    return arena.Arena(replay, traders, seed, session.progress.announce)


def _founding(session: DevnetSession, options: UpOptions) -> None:
    run = partial(founding.run, session.folder, CACHE, session.progress.announce)
    session.play(
        partial(run, client=options.client, finality_s=options.finality_s, tick_ms=options.tick_ms)
    )


def _standby(session: DevnetSession, options: UpOptions) -> None:
    from keeper.devnet.scenarios import standby

    session.play_on_network(
        options, lambda cluster, _, announce: standby.run(cluster, announce), loans=standby.LOANS
    )


def _guard(session: DevnetSession, options: UpOptions) -> None:
    from keeper.devnet.scenarios.standalone import guard

    script = guard.replay_of(options.prices) if options.prices else None
    wait = session.finish_and_wait if options.keep else None
    announce = session.progress.announce
    session.play(
        partial(guard.run, session.folder, CACHE, announce, options.profiles, script, wait)
    )


def _crash_night(session: DevnetSession, options: UpOptions) -> None:
    from keeper.devnet.scenarios.standalone import crash_night, guard

    assert options.prices is not None
    night, announce = guard.replay_of(options.prices), session.progress.announce
    session.play(partial(crash_night.run, session.folder, CACHE, announce, night))


def _basis(session: DevnetSession, _: UpOptions) -> None:
    from keeper.devnet.scenarios.standalone import basis_trade

    session.play(partial(basis_trade.run, session.folder, CACHE, session.progress.announce))


SCENARIOS = {
    "cross-chain-liquidation": DevnetScenario(
        "prices fall, unhealthy accounts are liquidated, and claims are paid",
        _liquidation,
        report_text.LIQUIDATION,
        takes=_AT_SIZE,
    ),
    "arena": DevnetScenario(
        "prices replay, traders keep trading, and keepers with different policies compete;"
        " without --keep, a keeper joins, and the devnet is stopped and continued once",
        _arena,
        report_text.ARENA,
        takes=_REPLAY_OPTIONS | {"--duration"},
        takes_if_kept=("--finality",),
        tick_s=arena.TICK_S,
        needs_anvil=True,
        resume=_resume_arena,
    ),
    "calm": DevnetScenario(
        "the same traders, no shock: nothing is liquidated",
        _calm,
        report_text.LIQUIDATION,
        takes=_AT_SIZE,
    ),
    "guard": DevnetScenario(
        "a standalone keeper on Aave v3 protects one account and liquidates others",
        _guard,
        report_text.GUARD,
        takes=("--keep", "--shock", "--prices", "--rpc-profile"),
        chains=(2, 2),
        needs_anvil=True,
    ),
    "crash-night": DevnetScenario(
        "a guarded loan survives the crash day of --prices, with a lagging endpoint, a quota error"
        " and a gas spike",
        _crash_night,
        report_text.CRASH_NIGHT,
        takes=("--shock", "--prices"),
        needs_anvil=True,
        needs_prices=True,
    ),
    "upgrade": DevnetScenario(
        "keepers of the previous release upgrade and replace the vaults, and no balance changes",
        _upgrade,
        report_text.UPGRADE,
        takes=NETWORK_OPTIONS - {"--aave", "--bond"} | {"--old-keeper"},
    ),
    "standby": DevnetScenario(
        "bonded keepers protect Aave loans of offline owners; one is killed, one pays a penalty,"
        " and then the committee stops",
        _standby,
        report_text.STANDBY,
        takes=NETWORK_OPTIONS - {"--aave", "--keep"},
        advice={"--keep": "try standby orders on `keeper devnet up --scenario idle --aave --keep`"},
        needs_anvil=True,
    ),
    "founding": DevnetScenario(
        "operators deploy a network as the guides describe; another keeper joins, wins an auction,"
        " and enters the committee",
        _founding,
        report_text.FOUNDING,
        takes=("--shock", "--finality"),
    ),
    "basis": DevnetScenario(
        "a long on Aave v3 and a short on a stand-in Hyperliquid survive a rise and a crash",
        _basis,
        report_text.BASIS,
        takes=("--shock",),
        needs_anvil=True,
        needs_ccxt=True,
    ),
    "trader": DevnetScenario(
        "longs at full leverage go through the worst minutes of --prices, and some answer their"
        " margin calls before --finality",
        _trader,
        report_text.TRADER,
        takes=_REPLAY_OPTIONS | {"--finality"},
        traders=trader.TRADERS,
        tick_s=arena.TICK_S,
        needs_prices=True,
        read_prices=crash_steps,
    ),
    "idle": DevnetScenario(
        "start, and do nothing (with --keep)", _idle, takes=_AT_SIZE, continues_any=True
    ),
}
