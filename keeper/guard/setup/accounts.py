"""Give an account the settings of `keeper guard add`: floor, target, limit and sources."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from eth_utils.address import to_checksum_address
from msgspec.structs import replace

from keeper.common.errors import ConfigError
from keeper.common.formatting import ratio, round_up
from keeper.common.units import NO_DEBT, USD
from keeper.guard.budget import default_limit
from keeper.guard.planner import ANY_OWN_FUNDS, needed_limit
from keeper.guard.rescue import AUTO, GuardedAccount, GuardSettings
from keeper.guard.service import Guard
from keeper.guard.setup.context import GuardContext, read_status
from keeper.guard.setup.exchange_accounts import EXCHANGE_DEFAULTS, account_venue, check_account
from keeper.guard.setup.intent import FOLLOWS_LOAN, Intent
from keeper.guard.setup.options import parse_source, settings_of
from keeper.guard.setup.search import (
    new_account,
)
from keeper.guard.status import AccountStatus
from keeper.venues.loans.position import Position

EXCHANGE_RESCUES = 3
CRASH_PPM = 300_000
"""The adverse move within a day for which the limit of an exchange account has room."""


@dataclass(frozen=True, slots=True)
class AccountOptions:
    """The texts of `--from`, `--floor`, `--target` and `--max`. None keeps a stored value."""

    sources: tuple[str, ...] = ()
    floor: str | None = None
    target: str | None = None
    daily_limit: str | None = None

    @property
    def limit(self) -> int | None:
        """The daily limit of the intent, if one is given."""
        if self.daily_limit is None:
            return None
        return settings_of(None, None, self.daily_limit).daily_limit

    def apply(
        self, intent: Intent, accounts: Sequence[GuardedAccount], *, is_whole: bool
    ) -> Intent:
        """Return an intent that includes some accounts; with `is_whole`, also later loans."""
        limit = {} if self.limit is None else {"daily_limit": self.limit}
        intent = intent.changed((one.venue for one in accounts), excluded=False, **limit)
        if not is_whole:
            return intent
        settings = accounts[0].settings
        return replace(
            intent,
            all_loans=True,
            default=replace(intent.default, **limit),
            floor_ppm=settings.floor_ppm if self.floor else intent.floor_ppm,
            target_ppm=settings.target_ppm if self.target else intent.target_ppm,
            sources=accounts[0].sources if self.sources else intent.sources,
        )

    async def account[Report](
        self,
        guard: GuardContext,
        intent: Intent,
        venue: str,
        defaults: GuardSettings | None,
        describe: Callable[[Guard, AccountStatus], Report],
    ) -> tuple[GuardedAccount, Report]:
        """Return an account with its new settings, and its report. Nothing is stored.

        Args:
            guard: the home.
            intent: that of the account's address.
            venue: its `--venue`.
            defaults: the settings in a copy of orders, which replace the stored ones.
            describe: makes the report, while a guard has the account.
        """
        owner, is_exchange = intent.owner, guard.is_exchange(venue)
        name = (
            await account_venue(guard, owner, venue) if is_exchange else guard.propose_venue(venue)
        )
        with guard.open_database() as store:
            guarded = {(one.owner, one.venue): one for one in store.guarded_accounts()}
        stored = guarded.get((owner, name))
        earlier = defaults or (stored.settings if stored else None)
        typed = partial(
            settings_of, self.floor, self.target, self.daily_limit if self.limit else None
        )
        sources = stored.sources if stored else () if is_exchange else intent.sources
        if self.sources:
            everything = [text.lower() for text in self.sources] == ["all"]
            sources = () if everything else tuple(map(parse_source, self.sources))
            sources = sources if is_exchange else guard.bridged_sources(sources)
        settings = typed(earlier or (EXCHANGE_DEFAULTS if is_exchange else None))
        account = GuardedAccount(owner, name, settings, sources)
        is_default = not (defaults or self.limit or intent.of(name).daily_limit)
        is_default &= not (is_exchange and stored)

        async def explain_new(running: Guard) -> Report:
            def change(settings: GuardSettings) -> AccountStatus:
                nonlocal account
                account = replace(account, settings=settings)
                running.try_settings(account)
                return read_status(running, account)

            if not (stored or is_exchange):
                running.try_permit(account)
            status = read_status(running, account)
            assert status.planned is not None
            if not earlier and isinstance(state := status.planned.state, Position):
                status = change(typed(new_account(intent, name, state).settings))
            if is_default or self.limit == FOLLOWS_LOAN:
                needed = _default_limit(status)
                if needed > account.settings.daily_limit:
                    status = change(replace(account.settings, daily_limit=needed))
            check_account(status)
            _check_change(status, stored, is_exchange=is_exchange)
            return describe(running, status)

        await guard.session.check_chain_ids()
        rows = await guard.inspect(explain_new, account)
        return account, rows


def _default_limit(status: AccountStatus) -> int:
    """Return a daily limit in µUSD. An exchange account has no debt that could bound it."""
    planned, decision = status.planned, status.decision
    assert planned is not None
    assert decision is not None
    if isinstance(state := planned.state, Position):
        return default_limit(state, planned.budget.spent + planned.usage.unused)
    one_rescue = needed_limit(planned, decision)
    # A rescue that starts below the trigger, or that pays fees, needs more.
    dollars = one_rescue * 5 // 4
    if status.account.settings.target_ppm == AUTO:  # it is near the trigger, so rescues repeat
        dollars = one_rescue * EXCHANGE_RESCUES
    margin_needed = state.shocked(CRASH_PPM).needs(ANY_OWN_FUNDS, decision.target_ppm)
    return round_up(max(dollars, margin_needed // USD)) * USD


def _check_change(
    status: AccountStatus, stored: GuardedAccount | None, *, is_exchange: bool
) -> None:
    """Refuse a likely mistake: a new account without debt, or a floor above its health factor."""
    assert status.planned is not None
    account, health = status.account, status.planned.state.health_ppm
    if stored is None and health >= NO_DEBT and not is_exchange:
        raise ConfigError(
            f"{to_checksum_address(account.owner)} owes nothing at {account.venue}",
            where="ADDRESS",
            remedy="check that this address borrows at this venue",
        )
    floor = account.settings.floor_ppm
    if health < floor and (stored is None or floor > stored.settings.floor_ppm):
        raise ConfigError(
            f"its health factor is {ratio(health)}, already below the floor {ratio(floor)}",
            where="--floor",
            remedy=f"choose a floor below {ratio(health)}, or repay some of its debt first",
        )
