"""`keeper trade flow reduce`: reduce positions at several venues atomically to restore an account.

From the latest finalized cut, it plans the next step towards --health (flows/deleverage.py),
checks the governance limit per market, and writes legs.json for `keeper trade flow draft`.
"""

import json
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import call_view
from keeper.cli.common.options import health_ppm_option
from keeper.cli.common.output import Home, JsonFlag, print_json, print_rows, print_table
from keeper.cli.common.state import home_state
from keeper.common.errors import ConfigError
from keeper.common.hex_input import read_address
from keeper.common.units import symbol, symbol_text
from keeper.flows.deleverage import Reduction, plan, reducible_positions, reduction_legs
from keeper.flows.terms import MAX_LEGS, leg_to_json
from keeper.margin.marks import Unpriced
from keeper.settings import config


@asynchronous
async def reduce(
    owner: Annotated[str, typer.Option(help="Address of the positions' owner.")],
    out: Annotated[Path, typer.Option(help="Where to write the legs.")],
    home: Home = Path(),
    index: Annotated[int, typer.Option(min=0, help="Index of the owner's margin account.")] = 0,
    health_ppm: Annotated[
        int, health_ppm_option("Health factor to reach, as 1.15 or in ppm.", "--health")
    ] = 1_150_000,
    market: Annotated[
        list[str] | None, typer.Option(help="Reduce only this market; may be repeated.")
    ] = None,
    as_json: JsonFlag = False,
) -> None:
    """Plan to reduce an account's positions at all venues, net exposure first.

    The owner locks the legs with `keeper trade flow draft` and `keeper trade flow open`. Either all
    positions are reduced or none. A hedge can need several flows, each after the last is final.
    """
    state = await home_state(home)
    settings = config.load(home.resolve())
    try:
        address, markets = read_address(owner), {symbol(text) for text in market or ()}
    except ValueError as error:
        raise ConfigError(f"cannot plan: {error}", where="--owner or --market") from error
    account = state.spec.account(address, index)
    account_entries = state.legs(account)
    positions = [
        leg
        for leg in reducible_positions(state.spec, account_entries)
        if not markets or leg.market in markets
    ]
    if not 0 < len(positions) <= MAX_LEGS:
        raise ConfigError(
            f"the account has {len(positions)} positions that a flow can reduce",
            where=f"account 0x{account.hex()}",
            remedy=f"1 to {MAX_LEGS}: choose with --market; keeper trade account show lists them",
        )
    fees = {}  # read with `call_view`, an eth_call of a view function
    for leg in positions:
        (row,) = await call_view(settings, leg.chain, leg.venue, "Perps", "market", leg.market)
        fees[leg.chain, leg.market] = int(row[6])  # the market's fee_ppm
    if len({leg.size > 0 for leg in positions}) > 1:
        for leg in positions:
            ((size, _, _),) = await call_view(
                settings, leg.chain, leg.venue, "Perps", "position", account, leg.market
            )
            if size != leg.size:
                raise ConfigError(
                    f"a trade in {symbol_text(leg.market)} on chain {leg.chain} is not final yet",
                    remedy="repeat the command when it is",
                )
    engine = state.engine()
    try:
        reduction = plan(engine, account_entries, positions, fees, health_ppm)
    except Unpriced as error:
        raise ConfigError(
            f"cannot compute the margin without a price: {error}", where="--owner"
        ) from error
    if reduction is None:
        raise ConfigError(
            f"closing these positions does not raise the health factor to {health_ppm} ppm",
            where="--health",
            remedy="add collateral: keeper trade flow plan",
        )
    if not reduction.closes and not reduction.reaches_target:
        raise ConfigError(
            "no reduction is safe, because keepers could liquidate the side that is final last",
            where="--health",
            remedy="add collateral: keeper trade flow plan",
        )
    if not reduction.closes:
        raise ConfigError("the account already has that health factor", where="--health")
    # The flows' rate limit: µUSD of notional per market in each `window_blocks` seconds.
    limit = state.parameters.liquidation.window_value
    for (chain, name), value in reduction.values(engine).items():
        if value > limit:
            raise ConfigError(
                f"{value} µUSD of {symbol_text(name)} on chain {chain} is more than the {limit} "
                "that flows may close in a window",
                where="--health",
                remedy="choose a lower --health, and repeat after the flow has settled",
            )
    flow_legs = reduction_legs(state.spec, reduction, address, index)  # each reduces a position
    rows = [leg_to_json(leg) for leg in flow_legs]
    out.write_text(json.dumps(rows, indent=2) + "\n")
    _show(reduction, rows, as_json)


def _show(reduction: Reduction, rows: list[dict[str, object]], as_json: bool) -> None:
    health = {
        "health_ppm_before": reduction.before.health_ppm,
        "health_ppm_after": reduction.after.health_ppm,
    }
    if as_json:
        print_json(health | {"reaches_target": reduction.reaches_target, "legs": rows})
        return
    print_rows("Account", list(health.items()))
    cells = [(leg.chain, symbol_text(leg.market), leg.size, size) for leg, size in reduction.closes]
    print_table(("chain", "market", "position", "closes"), cells, "Reductions")
    if not reduction.reaches_target:
        typer.echo(
            "This flow does not reach --health, because a larger one could cause a liquidation."
            " Repeat the command when its trades are final on every chain."
        )
