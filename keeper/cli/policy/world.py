"""The options with which `backtest`, `sweep` and `compare` change the default world."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from inspect import signature
from pathlib import Path
from typing import Annotated, Any

import typer
from msgspec.structs import replace as replace_struct

from keeper.cli.common.options import amount_option, duration_option, percent_option, with_options
from keeper.cli.common.output import console
from keeper.cli.policy.options import (
    CandlePath,
    DataOption,
    PathOption,
    user_errors,
    with_reading,
)
from keeper.cli.policy.orders import FeeOption, FillingOption, HomeOption, OrdersOption
from keeper.node.policy_runtime.versions import SourceWatch, VersionStore
from keeper.settings import config
from keeper.venues.chain_names import chain_id
from policies.api import USD, Kind
from policies.backtest.costs import CHAINS, GWEI
from policies.backtest.network_terms import FINALITY_S, bond_value
from policies.backtest.notebook import kind_of
from policies.backtest.routing.flow import RoutingOptions
from policies.backtest.trial import Settings
from policies.backtest.world import CHAIN, ON_ORDERS, WorldOptions
from policies.data.series import ReadOptions
from policies.data.signals import read_signals
from policies.sandbox.discovery import describe, spec_of
from policies.sandbox.process import PolicySpec

PolicyOption = Annotated[
    str,
    typer.Option(
        help="The policy; settings may follow: pacing@min_profit=0. Default: --home's, or pacing."
    ),
]


def _ether_option(help_text: str) -> Any:
    return amount_option(help_text, minimum=0.01, maximum=1_000_000, whole=False, dollars=False)


@with_reading
def _world(
    read_options: ReadOptions,
    against: Annotated[
        list[str] | None,
        typer.Option(
            help="A rival policy instead of the default ones; repeatable. On orders, also none."
        ),
    ] = None,
    rival_source: Annotated[
        str,
        typer.Option(
            "--rivals",
            help="Simulated rivals instead: one (a fixed bid), crowd (three that vary) or a JSON"
            " file; or mixed, which draws policies and bonds for each of many worlds.",
        ),
    ] = "",
    rival_ppm: Annotated[
        int | None,
        percent_option(
            "Share of the profit that one simulated rival bids, as 50% or in ppm.",
            maximum=1_000_000,
        ),
    ] = None,
    bond: Annotated[float | None, _ether_option("A liquidation policy's ETH; default: 1.")] = None,
    rival_bond: Annotated[
        float | None, _ether_option("Each rival's ETH; default: as --bond.")
    ] = None,
    unlimited_bond: Annotated[
        bool,
        typer.Option("--unlimited-bond", help="Bid without bonds, on loans as well as on perps."),
    ] = False,
    finality: Annotated[
        int | None, duration_option("The time to finality; default: 16m.", maximum=86_400)
    ] = None,
    chain: Annotated[
        str,
        typer.Option(
            help=f"The gas and price impact of: {', '.join(CHAINS)}; none keeps both constant."
            f" Default: {CHAIN}."
        ),
    ] = "",
    gas_gwei: Annotated[
        float, typer.Option(min=0, max=1e6, help="Gas price in a calm market; 0: the chain's.")
    ] = 0,
    crash_gas_gwei: Annotated[
        float, typer.Option(min=0, max=1e6, help="Gas price in a full crash; 0: the chain's.")
    ] = 0,
    path: PathOption = CandlePath.RANDOM,
    accounts: Annotated[
        str,
        typer.Option(
            help="A file of accounts (CSV, JSON or a keeper's record), or a number to generate."
        ),
    ] = "0",
    funds: Annotated[
        int, amount_option("Own funds in USD; 0: the usual ones. Liquidations then have no bond.")
    ] = 0,
    delay: Annotated[
        int, typer.Option(min=1, help="Time steps from a bid to its execution, without a bond.")
    ] = 2,
    no_show_ppm: Annotated[
        int,
        percent_option(
            "Share of won auctions that are not executed, as 1% or in ppm.", maximum=1_000_000
        ),
    ] = 0,
    seed: Annotated[
        int, typer.Option(help="Seed of the random draws. Further worlds and runs follow it.")
    ] = 1,
    signals: Annotated[
        Path | None, typer.Option(help="A table of outside signals: a time, and a column for each.")
    ] = None,
    home: HomeOption = None,
    orders: OrdersOption = None,
    filling: FillingOption = "",
    fee: FeeOption = None,
    data: DataOption = Path(),
) -> WorldOptions:
    with user_errors():
        history = None if signals is None else read_signals(signals, read_options)
        if home is not None:
            _name_edits(_folder_of(home))
    known = (name for name in CHAINS if chain_id(name) == chain_id(chain) is not None)
    settings = Settings(
        delay=delay,
        rival_ppm=Settings().rival_ppm if rival_ppm is None else rival_ppm,
        no_show_ppm=no_show_ppm,
        seed=seed,
        funds=funds * USD,
        chain=next(known, chain),
        gas_wei=round(gas_gwei * GWEI),
        crash_gas_wei=round(crash_gas_gwei * GWEI),
        bond=bond_value(bond or 0),
        rival_bond=bond_value(rival_bond or 0),
        finality_s=FINALITY_S if finality is None else finality,
        signals=history,
    )
    return WorldOptions(
        against=against or (),
        settings=settings,
        rivals=rival_source or ("" if rival_ppm is None else "one"),
        unlimited_bond=unlimited_bond,
        random_path=path is CandlePath.RANDOM,
        accounts=accounts,
        how=read_options,
        data=data,
        orders=RoutingOptions(orders, filling, fee, home),
    )


WORLD_OPTIONS = signature(_world).parameters
with_world = with_options(world=_world)


def inputs_of(world: WorldOptions) -> tuple[Path | str | None, ...]:
    """Return the options that may name files."""
    signals = world.settings.signals.file if world.settings.signals else None
    return str(world.accounts), world.rivals, world.orders.file, world.orders.limits, signals


def at_home(
    world: WorldOptions, specs: Sequence[PolicySpec], *, takes_policy: bool
) -> tuple[WorldOptions, list[PolicySpec]]:
    """Return the world and the policies of the keeper that `--home` names, if it names one.

    The home's own policy gets its settings, unless the command gives others. With `takes_policy`,
    it replaces the first. A standalone keeper liquidates loans, without a bond. A keeper pays the
    gas of its most expensive chain. The simulator of orders reads a home by itself.

    Raises:
        ConfigError: the home's settings cannot be read.
        LookupError: its policy does not exist.
    """
    if world.orders.limits is None:
        return world, list(specs)
    kind = kind_of([describe(spec.target)["kind"] for spec in specs])
    if kind in ON_ORDERS:
        return world, list(specs)
    keeper = config.load(_folder_of(Path(world.orders.limits)))
    own = spec_of(keeper.policies.get(kind, kind), home=keeper.home)
    settings = {**own.config, **keeper.settings_of(kind)}
    if takes_policy:
        specs = [replace(own, config=specs[0].config), *specs[1:]]
    chains = [name for name in CHAINS if chain_id(name) in keeper.chains]
    has_no_bond = keeper.standalone and kind is Kind.LIQUIDATION and not world.settings.bond
    only_loans = has_no_bond and not world.unlimited_bond
    world = replace(
        world,
        orders=replace(world.orders, limits=None),
        settings=replace_struct(world.settings, only_loans=only_loans),
        unlimited_bond=world.unlimited_bond or has_no_bond,
        usual_chain=max(chains, key=_gas_price, default=CHAIN),
    )
    return world, [
        replace(spec, config=settings | dict(spec.config)) if spec.target == own.target else spec
        for spec in specs
    ]


def _folder_of(home: Path) -> Path:
    return home.parent if home.name == "keeper.toml" else home


def _gas_price(chain: str) -> int:
    return CHAINS[chain].calm_wei * CHAINS[chain].token_price


def _name_edits(home: Path) -> None:
    """Name the policies whose files differ from the copies that the home's keeper runs."""
    if not (store := VersionStore(home)).folder.is_dir():
        return
    for kind, name in config.load(home).policies.items():
        with suppress(LookupError):  # a missing file matters only if it is judged
            version = store.deployment(kind).versions.get(spec_of(name, home=home).target)
            if version is not None and SourceWatch(version).differs():
                console(err=True).print(
                    f"The file of {name} differs from the code that the keeper runs. A backtest"
                    " takes the file, and `keeper policy swap` deploys it.",
                    markup=False,
                    soft_wrap=True,
                )
