"""`keeper network costs`: a member's monthly cost, and the trading volume that pays for it."""

from dataclasses import asdict, dataclass
from typing import Annotated

import typer

from keeper.chain.gas_estimates import CallKind
from keeper.cli.common.options import amount_option
from keeper.cli.common.output import JsonFlag, print_json, print_rows
from keeper.common.units import PPM
from keeper.contracts.records.perps import MEMBER_FEE_PERCENT
from keeper.network.deploy.creation import FEE_PPM

DAYS_PER_MONTH = 30
CREDIT_RENEWALS_PER_DAY = 48
"""Daily renewals of the liquidity pool's credit. The members share their cost."""


@dataclass(frozen=True, slots=True)
class MemberCosts:
    """Dollars a month. `break_even_volume` is None if a trade costs more gas than it pays."""

    server: float
    rpc: float
    gas: float
    total: float
    income_per_million: float
    """A member's share of the fees on a million dollars of volume, after the gas to settle it."""
    break_even_volume: float | None
    break_even_trade: float
    """The size of the trade whose fee pays the members exactly the gas to settle it."""


def member_costs(
    members: int,
    server: float,
    rpc: float,
    hub_gas: float,
    venue_gas: float,
    trade: float,
    amsterdam: bool = False,
) -> MemberCosts:
    """Return the costs on one hub and one venue; `hub_gas` and `venue_gas` are dollars per gas.

    `server` and `rpc` are dollars a month, and `trade` is the average trade in dollars. Each day a
    member posts one snapshot header on each chain and pays for one payout. Each trade is settled by
    one transfer on the hub. Auction income and gas refunds are left out, as a quiet month has none.
    `amsterdam` selects the gas schedule of Ethereum's Amsterdam hard fork.
    """
    header, transfer, credit = (
        kind.measured(amsterdam)
        for kind in (CallKind.HEADER, CallKind.VAULT_TRANSFER, CallKind.CREDIT_RENEWAL)
    )
    hub = (header + transfer) * hub_gas
    venue = (header + CREDIT_RENEWALS_PER_DAY * credit / members) * venue_gas
    gas = DAYS_PER_MONTH * (hub + venue)
    # `FEE_PPM` is the venue's trading fee, of which the members get `MEMBER_FEE_PERCENT`.
    fee_share, settlement = FEE_PPM / PPM * MEMBER_FEE_PERCENT / 100, transfer * hub_gas
    income_per_dollar = (fee_share - settlement / trade) / members
    total = server + rpc + gas
    volume = total / income_per_dollar if income_per_dollar > 0 else None
    return MemberCosts(
        server, rpc, gas, total, income_per_dollar * 1e6, volume, settlement / fee_share
    )


def costs(
    members: Annotated[int, typer.Option(min=1, max=31, help="Size of the committee.")] = 4,
    server: Annotated[float, amount_option("Dollars a month for the machine.", whole=False)] = 20,
    calls: Annotated[int, typer.Option(min=0, help="RPC calls a day, on all chains.")] = 75_000,
    rpc_price: Annotated[float, amount_option("Dollars per million calls.", whole=False)] = 10,
    hub_gwei: Annotated[float, typer.Option(min=0, help="Gas price on the hub.")] = 1,
    venue_gwei: Annotated[float, typer.Option(min=0, help="Gas price on the venue.")] = 0.02,
    token_price: Annotated[float, amount_option("Dollars per native token.", whole=False)] = 3_000,
    trade: Annotated[
        float, amount_option("Dollars in an average trade.", minimum=1, whole=False)
    ] = 10_000,
    amsterdam: Annotated[
        bool, typer.Option("--amsterdam", help="Use the gas costs of Ethereum's Amsterdam fork.")
    ] = False,
    as_json: JsonFlag = False,
) -> None:
    """Compute a member's monthly cost and the trading volume at which it breaks even.

    The default prices are assumptions. Replace them with your own.
    """
    rpc, usd_per_gwei = DAYS_PER_MONTH * calls * rpc_price / 1e6, token_price / 1e9
    monthly = member_costs(
        members, server, rpc, hub_gwei * usd_per_gwei, venue_gwei * usd_per_gwei, trade, amsterdam
    )
    if as_json:
        print_json(asdict(monthly))
        return
    sign = "-" if monthly.income_per_million < 0 else ""
    volume = monthly.break_even_volume
    never = "never: settling a trade costs more gas than its fee pays the members"
    rows = [(name, f"${getattr(monthly, name):,.2f}") for name in ("server", "rpc", "gas", "total")]
    rows.append(("income per $1 million traded", f"{sign}${abs(monthly.income_per_million):,.2f}"))
    rows.append(("break-even volume", never if volume is None else f"${volume:,.0f}"))
    rows.append(("break-even trade", f"${monthly.break_even_trade:,.0f}"))
    schedule = "Amsterdam" if amsterdam else "Osaka (see --amsterdam)"
    print_rows("One member, one month", rows)
    typer.echo(
        f"Assumed: the gas schedule of {schedule}, {hub_gwei:g} gwei on the hub, {venue_gwei:g} on"
        f" the venue, ${token_price:,g} per native token, trades of ${trade:,g}, and"
        f" {calls:,} RPC calls a day (--calls). An idle member that reports unfinalized events"
        " makes about 80,000 on two chains.",
        err=True,
    )
