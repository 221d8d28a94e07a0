"""Find and check the margin account at an exchange that `keeper guard add` names."""

from keeper.common.errors import ConfigError
from keeper.common.units import PPM, USD
from keeper.guard.margin.directory import AllVenues
from keeper.guard.margin.state import MarginState
from keeper.guard.margin.venue import MarginVenue
from keeper.guard.port import GuardedVenue
from keeper.guard.rescue import AUTO, GuardSettings
from keeper.guard.service import Guard
from keeper.guard.setup.context import GuardContext
from keeper.guard.status import AccountStatus

EXCHANGE_DEFAULTS = GuardSettings(floor_ppm=PPM, target_ppm=AUTO, daily_limit=10_000 * USD)
"""The target is automatic: a loan's default of 1.5 would hold a third of the value as margin."""


def exchange_of(running: Guard, venue: str) -> GuardedVenue | None:
    """Return a guard's exchange by its name, if it has one."""
    assert isinstance(running.venues, AllVenues)
    return running.venues.exchange(venue)


async def account_venue(guard: GuardContext, owner: bytes, venue: str) -> str:
    """Return the full name of the account that `--venue` means.

    Raises:
        ConfigError: the owner has no such account, or several and none is named.
    """
    section, _, name = venue.partition("/")
    section = guard.section(section)
    with guard.open_database() as store:
        if any(
            (guarded.owner, guarded.venue) == (owner, guard.section(venue))
            for guarded in store.guarded_accounts()
        ):
            return guard.section(venue)

    async def names(running: Guard) -> list[str] | None:
        exchange = exchange_of(running, section)
        return await exchange.account_names(owner) if isinstance(exchange, MarginVenue) else None

    account_names = await guard.inspect(names, read=False)
    if account_names is None:
        return venue
    matching = [candidate for candidate in account_names if name.lower() in ("", candidate.lower())]
    matching = [candidate for candidate in matching if candidate != "spot"] or matching
    if len(matching) == 1:
        return guard.section(f"{section}/{matching[0]}")
    problem = "several accounts" if matching else f"no account {name!r}" if name else "no position"
    choices = ", ".join(f"{section}/{candidate}" for candidate in account_names)
    raise ConfigError(
        f"0x{owner.hex()} has {problem} at {section}",
        where="--venue",
        remedy=f"choose one of {choices}"
        if account_names
        else "check the address; a sub-account has its own",
    )


def check_account(status: AccountStatus) -> None:
    """Refuse a margin account that the guard cannot act on.

    Raises:
        ConfigError: its mode is not supported, or `--from` names funds without a route.
    """
    # `planned` is the planner's input: the account's `state` and its funding `sources`.
    if status.planned is None or not isinstance(status.planned.state, MarginState):
        return
    if reason := status.planned.state.account.unsupported:
        raise ConfigError(reason, where=status.account.venue)
    routes = {source.id for source in status.planned.sources}
    for chain, asset in status.account.sources:
        if f"deposit {chain}" not in routes or asset.rstrip(b"\0") != b"USDC":
            raise ConfigError(
                f"no route takes these funds from chain {chain} to {status.account.venue}",
                where="--from",
                remedy="Hyperliquid's main perp DEX takes USDC from a CCTP chain with an endpoint",
            )
