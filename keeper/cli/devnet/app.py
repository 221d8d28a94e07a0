"""`keeper devnet up`: run a network of ordinary keeper processes on local chains.

The playground is the bridge, funds and faucet that a devnet kept with `--keep` offers. A filler
delivers cross-chain orders from its own funds. To found a network is to deploy it and register its
first committee. `control` locks the devnet's directory and writes devnet.json, through which other
commands find the running devnet.
"""

from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.options import AMOUNT, PERCENT, duration_option, was_given
from keeper.cli.common.output import JsonFlag
from keeper.cli.devnet import checks, running
from keeper.cli.devnet import coins as devnet_coins
from keeper.cli.devnet.bond import parse_bond
from keeper.cli.devnet.chain_options import Client, Finality, require_anvil
from keeper.cli.devnet.chains import only_chains
from keeper.cli.devnet.control import advance, down, fund, parse_price_change_ppm, shock, status
from keeper.cli.devnet.lifetime import CACHE, devnet_folder
from keeper.cli.devnet.running import FIXED_OPTIONS
from keeper.cli.devnet.scenarios import MANY_TRADERS, SCENARIOS, DevnetScenario
from keeper.cli.devnet.session import DevnetSession, UpOptions
from keeper.common.errors import ConfigError, install_extra
from keeper.common.units import ChainId
from keeper.devnet import control, previous_release, saved
from keeper.devnet.flaky_rpc.profile import PROFILE_SETS, load_profiles
from keeper.devnet.launch import TICK_MS
from keeper.devnet.nodes.clients import ChainClient
from keeper.devnet.nodes.litecoind import MAX_HISTORY
from keeper.devnet.progress import Progress
from keeper.devnet.scenarios import liquidation
from keeper.devnet.sizing import (
    KEYED_TRADERS,
    MAX_TRADERS,
    ORDINARY_TRADERS,
    DevnetSize,
    further_fall_ppm,
)

app = typer.Typer(
    no_args_is_help=True, help="Run a test network on local chains, with test funds only."
)

SCENARIO_HELP = "\n\n".join(
    ("Scenarios:", *(f"{name}: {it.summary}." for name, it in SCENARIOS.items()))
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
    chosen = checks.scenario_named(scenario)
    checks.require_support(
        scenario, {"--duration": duration, "--old-keeper": old_keeper}, keep=keep
    )
    checks.require_files(report, directory, old_keeper)
    if duration and keep:
        raise ConfigError("a devnet with --keep runs until Ctrl-C", where="--duration")
    setup = None if directory is None else saved.read(directory)
    needs_anvil = {
        f"the scenario {scenario}": chosen.needs_anvil,
        f"more than {KEYED_TRADERS} traders": traders > KEYED_TRADERS,
        "--aave": aave,
        "--light-client": light_client,
        "--rpc-profile": rpc_profile,
        "a saved devnet": setup,
    }
    require_anvil(client, needs_anvil)
    if chosen.needs_ccxt and find_spec("ccxt") is None:
        raise ConfigError(
            f"the scenario {scenario} needs the package ccxt", remedy=install_extra("exchanges")
        )
    if directory is not None and setup is not None:
        raise typer.Exit(_continue(context, chosen, directory, setup, prices, report, as_json))

    if coin_history and not coins:
        raise ConfigError("--coin-history needs a Litecoin chain", remedy="add --coins")
    given = {
        "--coins": coins,
        "--aave": aave,
        "--bond": bond,
        "--keep": keep,
        "--rpc-profile": rpc_profile,
        "--prices": prices,
        "--light-client": light_client,
        "--shock": was_given(context, "shock"),
        "--finality": finality,
        MANY_TRADERS: traders > ORDINARY_TRADERS,
    }
    checks.require_support(scenario, given, keep=keep)
    if finality and (rpc_profile or light_client or coins or aave):
        raise ConfigError(
            "it cannot be combined with --rpc-profile, --light-client, --coins or --aave",
            where="--finality",
        )
    checks.require_inputs(scenario, traders, prices)

    if chosen.tick_s and not was_given(context, "tick"):
        tick = chosen.tick_s
    fewest_chains, most_chains = chosen.chains
    chains = min(max(chains, fewest_chains), most_chains)
    profiles = load_profiles(rpc_profile, chains, faster) if rpc_profile else []
    shock_ppm = parse_price_change_ppm(shock, "--shock")
    if not was_given(context, "shock"):
        shock_ppm -= further_fall_ppm(DevnetSize(traders, finality).parameters([ChainId(1)]))
    market = liquidation.Options(
        seed=seed,
        traders=traders,
        shock_ppm=shock_ppm,
        prices=chosen.read_prices(prices) if prices else (),
        # The slowest chain's time to finality: blocks until final × seconds per block.
        final_s=max(
            (profile.final_blocks * profile.mined_s for profile in profiles), default=finality
        ),
    )
    fixed = {name: context.params[name] for name in FIXED_OPTIONS}
    options = UpOptions(
        keepers=keepers,
        chains=chains,
        market=market,
        prices=prices,
        profiles=profiles,
        light_client=light_client,
        coins=coins,
        coin_history=coin_history,
        aave=aave,
        finality_s=finality,
        client=client,
        bond_wei=parse_bond(bond) if bond else None,
        tick_ms=round(tick * 1000),
        duration_s=duration,
        old_keeper=old_keeper,
        keep=keep,
        directory=directory,
        fixed=fixed | {"tick": tick, "chains": chains},
    )
    raise typer.Exit(_start(chosen, options, report, as_json))


def _start(scenario: DevnetScenario, options: UpOptions, report: Path | None, as_json: bool) -> int:
    """Play a scenario on a new devnet, and return the exit status."""
    with devnet_folder(options.directory) as folder:
        with Progress(as_json=as_json) as progress:
            session = DevnetSession(folder, progress, scenario.lines, report, as_json)
            scenario.run(session, options)
            if options.keep and options.directory is not None:
                running.say_how_to_continue(options.directory, progress)
        session.print_result(was_shown=options.keep)
        if session.exit_status == 1:
            raise typer.Exit(1)  # inside the block, so that the logs are kept
    return session.exit_status


def _continue(
    context: typer.Context,
    asked: DevnetScenario,
    directory: Path,
    setup: saved.Setup,
    prices: Path | None,
    report: Path | None,
    as_json: bool,
) -> int:
    """Run a stopped devnet until Ctrl-C, and return the exit status."""
    first = SCENARIOS.get(str(setup.options["scenario"]))  # an earlier release had more scenarios
    resume = first.resume if first and not asked.continues_any else None
    running.check_options(
        context, directory, setup, any_scenario=asked.continues_any, plays_on=resume is not None
    )
    with control.running(directory), Progress(as_json=as_json) as progress:
        saved.check(directory, setup)
        session = DevnetSession(directory.resolve(), progress, {}, report, as_json)
        game = resume(session, setup, prices) if resume else None
        start = partial(running.continued, session.folder, CACHE, progress)
        session.play(partial(running.keep, start, game, progress, session.finish))
        running.say_how_to_continue(directory, progress)
    session.print_result(was_shown=True)
    return session.exit_status


app.command("chains")(only_chains)
for command in (status, shock, fund, advance, down):
    app.command()(command)
app.add_typer(devnet_coins.app, name="coins")
