"""`keeper devnet up`: run a network of ordinary keeper processes on local chains.

The playground is the bridge, funds and faucet that a devnet kept with `--keep` offers. A filler
delivers cross-chain orders from its own funds. To found a network is to deploy it and register its
first committee. `control` locks the devnet's directory and writes devnet.json, through which other
commands find the running devnet.
"""

from collections.abc import Awaitable, Callable
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from shutil import which
from typing import Annotated, Any

import trio
import typer
from rich.markup import escape

from keeper.cli.common.options import AMOUNT, PERCENT, duration_option
from keeper.cli.common.output import (
    JsonFlag,
    console,
    print_json,
    print_rows,
)
from keeper.cli.devnet import coins as devnet_coins
from keeper.cli.devnet import running
from keeper.cli.devnet.bond import parse_bond
from keeper.cli.devnet.chain_options import Client, Finality, require_anvil
from keeper.cli.devnet.chains import only_chains
from keeper.cli.devnet.control import advance, down, fund, parse_price_change_ppm, shock, status
from keeper.cli.devnet.lifetime import CACHE as CACHE
from keeper.cli.devnet.lifetime import devnet_folder, record_report, run_until_stopped
from keeper.cli.devnet.running import FIXED_OPTIONS, was_given
from keeper.common.errors import ConfigError, LocalError
from keeper.common.units import ChainId, ceil_div
from keeper.devnet import control, lending, previous_release, saved
from keeper.devnet.clients import ChainClient
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import (
    read_series,
)
from keeper.devnet.flaky_rpc.profile import PROFILE_SETS, load_profiles
from keeper.devnet.launch import TICK_MS, run_cluster
from keeper.devnet.litecoind import MAX_HISTORY
from keeper.devnet.progress import Progress
from keeper.devnet.scenarios import (
    arena,
    arena_market,
    flows,
    founding,
    guard,
    guard_crash_night,
    guarded_basis_trade,
    hedging_policy,
    liquidation,
    protect,
    quorum,
    standby,
    trader,
    upgrade,
)
from keeper.devnet.scenarios.report_text import report_rows
from keeper.devnet.scenarios.trader_prices import crash_steps
from keeper.devnet.sizing import (
    KEYED_TRADERS,
    MAX_TRADERS,
    ORDINARY_TRADERS,
    SPARE_ACCOUNTS,
    DevnetSize,
    further_fall_ppm,
)
from keeper.network.deploy.contracts import HOURLY_LIMIT_UUSD

app = typer.Typer(
    no_args_is_help=True, help="Run a test network on local chains, with test funds only."
)

SCENARIOS = {
    "cross-chain-liquidation": "prices fall, unhealthy accounts are liquidated, and claims are"
    " paid",
    "arena": "prices replay, traders keep trading, and keepers with different policies compete;"
    " without --keep, a keeper joins, and the devnet is stopped and continued once",
    "calm": "the same traders, no shock: nothing is liquidated",
    "quorum-lost": "too few keepers: nothing is sealed or executed, until they return",
    "flows": "collateral moves by atomic flows over three chains, on the best current route",
    "guard": "a standalone keeper on Aave v3 protects one account and liquidates others",
    "crash-night": "a guarded loan survives the crash day of --prices, with a lagging endpoint, a"
    " quota error and a gas spike",
    "protect": "two keepers that hold only gas save a loan with its owner's orders; one is killed",
    "upgrade": "keepers of the previous release upgrade and replace the vaults, and no balance"
    " changes",
    "bitcoin": "UTXO collateral backs a position, pays its loss, and the rest is withdrawn",
    "neutral": "a policy keeps a long and a short on two venues balanced; an account without the"
    " policy is liquidated",
    "orders": "keepers bid rebates for orders; a killed winner is slashed, and the next delivers",
    "standby": "bonded keepers protect Aave loans of offline owners; one is killed, one pays a"
    " penalty, and then the committee stops",
    "founding": "operators deploy a network as the guides describe; another keeper joins, wins an"
    " auction, and enters the committee",
    "basis": "a long on Aave v3 and a short on a stand-in Hyperliquid survive a rise and a crash",
    "trader": "longs at full leverage go through the worst minutes of --prices, and some answer"
    " their margin calls before --finality",
    "idle": "start, and do nothing (with --keep)",
}
MIN_CHAINS = {"flows": 3, "neutral": 3}
POLICIES = {"flows": {"filling": "filling"}, "neutral": {"hedging": "hedging"}}
"""Extra policies that a scenario needs besides the bidding policy."""
STANDALONE = {
    "guard": ("--light-client",),
    "crash-night": ("--keep", "--rpc-profile", "--light-client"),
    "protect": ("--keep", "--rpc-profile", "--prices", "--light-client"),
    "founding": ("--keep", "--rpc-profile", "--prices", "--light-client"),
    "basis": ("--keep", "--rpc-profile", "--prices", "--light-client"),
}
"""Scenarios that start and stop their own two chains, with the options that they do not support."""
AT_SIZE = ("cross-chain-liquidation", "calm", "idle")
"""The scenarios that support more than `ORDINARY_TRADERS` traders."""
WITH_FINALITY = (*AT_SIZE, "flows", "founding", "trader")
ON_ANVIL = ("arena", "basis", "crash-night", "guard", "protect", "standby")
"""The scenarios that save their chains, or set code and balances on them."""
NOT_IN_REPLAYS = ("--rpc-profile", "--light-client", "--coins", "--shock")


SCENARIO_HELP = "\n\n".join(
    ("Scenarios:", *(f"{name}: {text}." for name, text in SCENARIOS.items()))
)


@app.command(epilog=SCENARIO_HELP)
def up(
    context: typer.Context,
    keepers: Annotated[
        int, typer.Option("-n", "--keepers", min=1, max=16, help="Keeper processes.")
    ] = 4,
    chains: Annotated[int, typer.Option(min=2, max=4, help="Local chains.")] = 2,
    scenario: Annotated[
        str, typer.Option(help="One of " + ", ".join(SCENARIOS) + ".")
    ] = "cross-chain-liquidation",
    seed: Annotated[int, typer.Option(help="Random seed for the simulated traders.")] = 1,
    traders: Annotated[int, typer.Option(min=1, max=MAX_TRADERS, help="Trader accounts.")] = 60,
    shock: Annotated[
        str, typer.Option(metavar=PERCENT, help="The price change, such as -12%.")
    ] = "-12%",
    prices: Annotated[
        Path | None,
        typer.Option(help="Replay this price series instead of --shock, up to its largest move."),
    ] = None,
    report: Annotated[Path | None, typer.Option(help="Where to write the report.")] = None,
    light_client: Annotated[
        bool,
        typer.Option(
            "--light-client",
            help="Keepers verify finality with a light client of a simulated beacon chain.",
        ),
    ] = False,
    coins: Annotated[
        bool, typer.Option("--coins", help="Add a Litecoin chain as collateral; needs litecoind.")
    ] = False,
    aave: Annotated[
        bool,
        typer.Option(
            "--aave", help="Add Aave v3 with a loan, and let the keepers bid for standby orders."
        ),
    ] = False,
    coin_history: Annotated[
        int,
        typer.Option(
            min=0,
            max=MAX_HISTORY,
            help="With --coins: extra past blocks, for keepers to catch up on.",
        ),
    ] = 0,
    rpc_profile: Annotated[
        str,
        typer.Option(
            "--rpc-profile",
            help="Simulate an RPC provider's limits and faults: " + ", ".join(PROFILE_SETS) + ".",
        ),
    ] = "",
    faster: Annotated[
        float,
        typer.Option(
            min=1, help="Divide the times of --rpc-profile by this: 100 turns 15 min into 9 s."
        ),
    ] = 100,
    finality: Finality = 0,
    client: Client = ChainClient.ANVIL,
    bond: Annotated[
        str,
        typer.Option(
            metavar=AMOUNT,
            help="Each keeper's bond in ETH, such as 0.1. A win locks its price until finality."
            " The default of 100 never runs out.",
        ),
    ] = "",
    tick: Annotated[
        float,
        duration_option(
            "The time between two views; a longer one lets a busy machine bid in time. The"
            " scenarios arena and trader take 1s.",
            minimum=0.1,
            maximum=4,
            whole=False,
        ),
    ] = TICK_MS / 1000,
    duration: Annotated[
        float,
        duration_option(
            "How long the scenario arena runs without --keep; by default, for one replayed day.",
            whole=False,
        ),
    ] = 0,
    old_keeper: Annotated[
        Path | None,
        typer.Option(
            help=f"The `keeper` program of {previous_release.VERSION}, which the keepers of the"
            " scenario upgrade run at first. By default it comes from this checkout's history."
        ),
    ] = None,
    keep: Annotated[
        bool,
        typer.Option(help="Keep running until Ctrl-C, with a bridge, fillers and funded pools."),
    ] = False,
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir",
            help="Directory for homes and logs; temporary by default. A stopped devnet in it"
            " continues.",
        ),
    ] = None,
    as_json: JsonFlag = False,
) -> None:
    """Start chains, contracts and keepers, run a scenario, check its assertions, and shut down.

    The exit status is 0 only if every assertion holds. Ctrl-C stops everything that was started.
    A devnet that was started with --keep continues from its --dir, with its chains and keepers.
    """
    if scenario not in SCENARIOS:
        similar = get_close_matches(scenario.lower(), SCENARIOS, 1)
        raise ConfigError(
            f"there is no scenario {scenario!r}",
            where="--scenario",
            remedy=(f"did you mean {similar[0]}? " if similar else "")
            + f"`keeper devnet up --help` describes {', '.join(SCENARIOS)}",
        )
    if report is not None and not report.parent.is_dir():
        devnet_dir = (directory or Path()).resolve()  # created before the report is written
        if not devnet_dir.is_relative_to(report.parent.resolve()):
            raise ConfigError(
                "there is no such folder", where=str(report.parent), remedy="create it first"
            )
    if duration and (keep or scenario != "arena"):
        raise ConfigError("only the scenario arena without --keep has one", where="--duration")
    if old_keeper and scenario != "upgrade":
        raise ConfigError("only the scenario upgrade has one", where="--old-keeper")
    if old_keeper and not which(old_keeper.absolute()):
        remedy = "name .venv/bin/keeper in a checkout of that release"
        raise ConfigError(f"{old_keeper} is not a program", where="--old-keeper", remedy=remedy)
    if scenario in ("arena", "trader") and not was_given(context, "tick"):
        tick = arena.TICK_S
    tick_ms = round(tick * 1000)
    needs_anvil = {
        f"the scenario {scenario}": scenario in ON_ANVIL,
        f"more than {KEYED_TRADERS} traders": traders > KEYED_TRADERS,
        "--aave": aave,
        "--light-client": light_client,
        "--rpc-profile": rpc_profile,
        "a saved devnet": directory is not None and saved.read(directory) is not None,
    }
    require_anvil(client, needs_anvil)
    fixed = {name: context.params[name] for name in FIXED_OPTIONS} | {"tick": tick}
    if directory is not None and (setup := saved.read(directory)) is not None:
        raise typer.Exit(_continue(context, directory, setup, prices, report, as_json))
    if coin_history and not coins:
        raise ConfigError("--coin-history needs a Litecoin chain", remedy="add --coins")
    if coins and scenario in STANDALONE:
        raise ConfigError(f"the scenario {scenario} has no Litecoin chain", where="--coins")
    if aave and scenario in (*STANDALONE, "standby", "upgrade"):
        raise ConfigError(f"the scenario {scenario} does not support --aave", where="--aave")
    if bond and scenario in (*STANDALONE, "upgrade"):
        raise ConfigError(f"the scenario {scenario} does not support --bond", where="--bond")
    bond_wei = parse_bond(bond) if bond else None
    if keep and scenario == "standby":
        raise ConfigError(
            "the scenario standby ends by stopping its keepers",
            where="--keep",
            remedy="try standby orders on `keeper devnet up --scenario idle --aave --keep`",
        )
    given = {
        "--keep": keep,
        "--rpc-profile": rpc_profile,
        "--prices": prices,
        "--light-client": light_client,
        "--coins": coins,
        "--shock": was_given(context, "shock"),
    }
    refused = NOT_IN_REPLAYS if scenario in ("arena", "trader") else STANDALONE.get(scenario, ())
    if unsupported := [option for option in refused if given[option]]:
        raise ConfigError(
            f"the scenario {scenario} does not support {' or '.join(unsupported)}",
            remedy="leave the option out, or choose another --scenario",
        )
    is_slow = finality and not (scenario == "arena" and keep)
    for option, is_given, supported in (
        ("--finality", is_slow, WITH_FINALITY),
        (f"more than {ORDINARY_TRADERS:,} traders", traders > ORDINARY_TRADERS, AT_SIZE),
    ):
        if is_given and scenario not in supported:
            raise ConfigError(
                f"the scenario {scenario} does not support {option}",
                remedy=f"choose one of {', '.join(supported)}",
            )
    if scenario == "trader" and traders not in trader.TRADERS:
        fewest, *_, most = trader.TRADERS
        raise ConfigError(f"the scenario trader needs {fewest} to {most}", where="--traders")
    if finality and (rpc_profile or light_client or coins or aave):
        raise ConfigError(
            "it cannot be combined with --rpc-profile, --light-client, --coins or --aave",
            where="--finality",
        )
    if scenario in ("crash-night", "trader") and prices is None:
        raise ConfigError(
            f"the scenario {scenario} replays a real day", remedy="add --prices FILE, with a crash"
        )
    chains = 2 if scenario in STANDALONE else max(chains, MIN_CHAINS.get(scenario, 2))
    profiles = load_profiles(rpc_profile, chains, faster) if rpc_profile else []
    shock_ppm = 0 if scenario == "calm" else parse_price_change_ppm(shock, "--shock")
    if shock_ppm and not was_given(context, "shock"):
        shock_ppm -= further_fall_ppm(DevnetSize(traders, finality).parameters([ChainId(1)]))
    options = liquidation.Options(
        seed=seed,
        traders=traders,
        shock_ppm=shock_ppm,
        prices=_replayed(scenario, prices) if prices else (),
        # The slowest chain's time to finality: blocks until final × seconds per block.
        final_s=max(
            (profile.final_blocks * profile.mined_s for profile in profiles), default=finality
        ),
    )
    steps = arena_market.read_steps(prices) if scenario == "arena" else []
    value: dict[str, Any] = {}
    play: Callable[[], Awaitable[dict[str, Any] | None]]
    with devnet_folder(directory) as folder:
        with Progress(as_json=as_json) as progress:
            if scenario == "guard":
                script = guard.replay_of(prices) if prices else None
                keep_running = (
                    partial(_keep_running, folder, progress, value, report, as_json)
                    if keep
                    else None
                )
                play = partial(
                    guard.run, folder, CACHE, progress.announce, profiles, script, keep_running
                )
                exit_status = run_until_stopped(folder, play, progress, value, report)
            elif scenario == "crash-night" and prices:
                night = guard.replay_of(prices)
                play = partial(guard_crash_night.run, folder, CACHE, progress.announce, night)
                exit_status = run_until_stopped(folder, play, progress, value, report)
            elif scenario in STANDALONE:
                runs = {"basis": guarded_basis_trade.run, "protect": protect.run}
                found = partial(founding.run, client=client, finality_s=finality, tick_ms=tick_ms)
                run = runs.get(scenario, found)
                play = partial(run, folder, CACHE, progress.announce)
                exit_status = run_until_stopped(folder, play, progress, value, report)
            else:
                is_arena, has_coins = scenario == "arena", coins or scenario == "bitcoin"
                # The states of Litecoin daemons, beacons and providers are not saved.
                may_continue = directory is not None if keep else is_arena
                saves = may_continue and not (has_coins or light_client or profiles)
                saves &= client is ChainClient.ANVIL
                loans = lending.TUTORIAL_LOANS if aave else {}
                new_cluster = partial(
                    run_cluster, folder, CACHE, keepers=keepers, announce=progress.announce,
                    chains=chains, providers=profiles, tick_ms=tick_ms,
                    policies=POLICIES.get(scenario), accounts=traders + SPARE_ACCOUNTS,
                    finality_s=finality, adjust=trader.parameters if scenario == "trader" else None,
                    light_client=light_client, coins=has_coins, coin_history=coin_history,
                    sections=hedging_policy.SECTIONS if scenario == "neutral" else "",
                    hourly=upgrade.HOURLY_LIMIT if scenario == "upgrade" else HOURLY_LIMIT_UUSD,
                    playground=keep or is_arena or scenario == "orders",
                    bond_wei=bond_wei, client=client,
                    loans=standby.LOANS if scenario == "standby" else loans, saves=saves,
                )  # fmt: skip
                if scenario == "upgrade":
                    program = _old_keeper(old_keeper, folder, progress.announce)
                    new_cluster = partial(
                        new_cluster, old_keeper=program, adjust=upgrade.parameters
                    )
                if is_arena:
                    new_cluster = partial(
                        new_cluster, strategies=arena_market.STRATEGIES,
                        adjust=arena_market.parameters, history=arena.HISTORY,
                    )  # fmt: skip
                fixed |= {"chains": chains}
                start = partial(running.shown, new_cluster, progress, fixed if saves else None)
                finish = partial(record_report, folder, progress, value, report)
                if not is_arena:
                    show = partial(_show, scenario, value) if not as_json else None
                    play = partial(_up, start, scenario, options, keep, progress, finish, show)
                else:
                    replay = arena_market.PriceReplay(steps)
                    replay.save(folder)
                    game = arena.Arena(replay, traders, seed, progress.announce)
                    resume = partial(running.continued, folder, CACHE, progress)
                    play = (
                        partial(running.keep, start, game, progress, finish)
                        if keep
                        else partial(game.run, start, resume, duration)
                    )
                exit_status = run_until_stopped(folder, play, progress, value, report)
                if saves and keep and directory is not None:
                    running.say_how_to_continue(directory, progress)
        if as_json:
            print_json({"report": value})
        elif value and not keep:
            _show(scenario, value)
        if exit_status == 1:
            raise typer.Exit(1)  # inside the block, so that the logs are kept
    raise typer.Exit(exit_status)


def _old_keeper(given: Path | None, folder: Path, announce: Callable[[str], None]) -> Path | None:
    """Return the program that the keepers of the scenario upgrade run at first."""
    if given:
        return given.absolute()
    program = previous_release.program_from_history(folder / "previous-release")
    if program is None:
        announce("this is no git checkout, so without --old-keeper the keepers only restart")
    return program


def _continue(
    context: typer.Context,
    directory: Path,
    setup: saved.Setup,
    prices: Path | None,
    report: Path | None,
    as_json: bool,
) -> int:
    """Run a stopped devnet until Ctrl-C, and return the exit status."""
    running.check_options(context, directory, setup)
    value: dict[str, Any] = {}
    with control.running(directory), Progress(as_json=as_json) as progress:
        folder, game = directory.resolve(), None
        saved.check(directory, setup)
        if setup.options["scenario"] == "arena" and context.params["scenario"] != "idle":
            replay = (
                arena_market.PriceReplay(arena_market.read_steps(prices))
                if prices
                else arena_market.PriceReplay.load(directory)
            )
            traders, seed = int(setup.options["traders"]), int(setup.options["seed"])
            game = arena.Arena(replay, traders, seed, progress.announce)
        start = partial(running.continued, folder, CACHE, progress)
        finish = partial(record_report, folder, progress, value, report)
        play = partial(running.keep, start, game, progress, finish)
        exit_status = run_until_stopped(folder, play, progress, value, report)
        running.say_how_to_continue(directory, progress)
    if as_json:
        print_json({"report": value})
    return exit_status


MAX_SERIES = 40
"""Prices replayed from a file: about one a block, so a replay ends within a minute."""


def _replayed(scenario: str, path: Path) -> tuple[int, ...]:
    return crash_steps(path) if scenario == "trader" else tuple(_downsample(read_series(path)))


def _downsample(series: list[int]) -> list[int]:
    """Return at most `MAX_SERIES` prices of a series, up to the one farthest from its first.

    The report judges the accounts at the last price, so a recovery must not follow.
    """
    last = max(range(len(series)), key=lambda index: abs(series[index] - series[0]))
    return [*series[: last : ceil_div(last + 1, MAX_SERIES - 1)], series[last]]


async def _up(
    start: arena.Start,
    scenario: str,
    options: liquidation.Options,
    keep: bool,
    progress: Progress,
    finish: running.Finish,
    show: Callable[[], None] | None,
) -> None:
    """Run the devnet and its scenario, and pass the report to `finish`."""
    async with start() as cluster:
        play = _play_and_keep if keep else _play
        finish(await play(cluster, scenario, options, progress))
        if keep:
            if show is not None:
                show()
            await running.run_playground(cluster, progress)


async def _keep_running(
    folder: Path,
    progress: Progress,
    value: dict[str, Any],
    report: Path | None,
    as_json: bool,
    result: dict[str, Any],
) -> None:
    """Report the result of the scenario `guard`, and leave its devnet running until Ctrl-C."""
    record_report(folder, progress, value, report, result)
    if not as_json:
        print_rows("Report", report_rows("guard", value))
    outcome = "every assertion holds" if value["ok"] else "failed: " + "; ".join(value["failed"])
    progress.announce(f"{outcome}; the devnet runs until Ctrl-C")
    await trio.sleep_forever()


async def _play_and_keep(
    cluster: Cluster, scenario: str, options: liquidation.Options, progress: Progress
) -> dict[str, Any]:
    """Play the scenario. A step that fails is reported and does not end a kept devnet."""
    try:
        value = await _play(cluster, scenario, options, progress)
    except* LocalError as group:
        cause: BaseException = group
        while isinstance(cause, BaseExceptionGroup):
            cause = cause.exceptions[0]
        value = {"ok": False, "failed": [str(cause)]}
    return value


async def _play(
    cluster: Cluster, scenario: str, options: liquidation.Options, progress: Progress
) -> dict[str, Any]:
    match scenario:
        case "quorum-lost":
            return await quorum.run(cluster, progress.announce)
        case "flows":
            return await flows.run(cluster, options, progress.announce)
        case "upgrade":
            return await upgrade.run(cluster, options, progress.announce)
        case "bitcoin":
            from keeper.devnet.scenarios import bitcoin

            return await bitcoin.run(cluster, progress.announce)
        case "orders":
            from keeper.devnet.scenarios import orders  # imports the traders' client

            return await orders.run(cluster, progress.announce)
        case "standby":
            return await standby.run(cluster, progress.announce)
        case "neutral":
            return await hedging_policy.run(cluster, progress.announce)
        case "trader":
            return await trader.run(cluster, options, progress.announce)
        case "idle":
            await cluster.wait("a sealed view", liquidation.all_sealed, 60)
            return {"ok": True, "keepers": len(cluster.keepers)}
        case _:
            return await liquidation.run(cluster, options, progress.announce)


def _show(scenario: str, value: dict[str, Any]) -> None:
    print_rows("Report", report_rows(scenario, value))
    failed = value.get("failed") or []
    verdict = "[green]every assertion holds[/]" if value["ok"] else "[red]failed[/]: "
    console().print(verdict + escape("; ".join(failed)))


app.command("chains")(only_chains)
for command in (status, shock, fund, advance, down):
    app.command()(command)
app.add_typer(devnet_coins.app, name="coins")
