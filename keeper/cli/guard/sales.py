"""`keeper guard confirm PAIR`: record that the coins which have left a pair are sold."""

from keeper.cli.common.output import console
from keeper.common.errors import ConfigError, UnreachableError
from keeper.guard.margin.delta_advice import sold_size
from keeper.guard.margin.group_status import GroupStatus
from keeper.guard.margin.store import MarginStore
from keeper.guard.portfolio.view import size_text
from keeper.guard.service import Guard
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.pairs import named_group


async def confirm_sale(guard: GuardContext, name: str) -> None:
    """Read a pair's venues, and record the sale of the coins that are missing now."""
    with guard.open_database() as store:
        group = named_group(store, name)

    async def status_of(running: Guard) -> GroupStatus:
        for leg in group.legs:
            if (account := running.status_of(leg.account)) and account.error:
                raise UnreachableError(account.error, remedy="repeat the command later")
        return next(one for one in running.hedging.statuses if one.group.id == group.id)

    status = await guard.inspect(status_of)
    try:
        size = sold_size(status)
    except ValueError as error:
        remedy = "match the sides, check `keeper guard pairs`, and repeat the command"
        raise ConfigError(str(error), where=group.name, remedy=remedy) from error
    if not size:
        text = (
            f"The guard has no record of missing coins for {group.name}. It can miss coins that"
            " left while you changed the other side, so compare the sizes with what you hold."
        )
        console().print(text, markup=False)
        return
    with guard.open_database() as store:
        MarginStore(store.database).confirm_sale(status.group, size)
    sold = size_text(size, group.underlying).lstrip("+")
    console().print(f"Confirmed: you have sold the {sold} that left {group.name}.", markup=False)
