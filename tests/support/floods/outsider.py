"""An outsider's floods on the chains. Each repeats its cheapest calls until it is cancelled."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from heapq import nsmallest
from itertools import count

import trio

from keeper.contracts import triggers
from keeper.contracts.triggers import Side, Trigger
from keeper.devnet.crowd import CROWD_OWNER
from keeper.devnet.traders import GAS, USD, Trader
from keeper.transactions.calls import BatchCall
from tests.support.floods.accounts import MARKET, PRICE_E8, RISKY_PPM, SAFE_PPM, Accounts

CROWD = 60
"""The outsider's accounts: at least ten times each lowered bound."""
FIRST_FUNDED, FIRST_EMPTY = 1_000, 100_000
"""The indices of the outsider's accounts."""
EVERY_S, TURNS = 6, 6
"""The time between two waves, and the waves in which each account orders once."""
REACHED_WAVE = 2
"""The first opening gets its price soon after this wave."""

Calls = Callable[[Accounts, Sequence[Trader], int], Iterator[BatchCall]]
"""Yields the calls of one contract, given the funded accounts and the number of the wave."""


@dataclass(frozen=True, slots=True)
class ChainFlood:
    """The calls of each wave, and the leverage of the funded accounts; 0 if it needs none."""

    calls: Sequence[Calls]
    leverage_ppm: int = 0
    every_s: int = EVERY_S

    def crowd(self, accounts: Accounts) -> list[Trader]:
        """Return the accounts that deposit $150 and open a long before the flood.

        The outsider chooses those with the lowest ids, which come first in any sorted list.
        """
        account = partial(accounts.cluster.spec.account, CROWD_OWNER)
        indices = nsmallest(CROWD * bool(self.leverage_ppm), range(FIRST_FUNDED, 10_000), account)
        return [accounts.trader(at, 150, self.leverage_ppm, in_crowd=True) for at in indices]

    async def run(self, accounts: Accounts, crowd: Sequence[Trader]) -> None:
        """Send each wave once the last one is mined, and at most one in `every_s`."""
        for wave in count():
            due = trio.current_time() + self.every_s
            for calls in self.calls:
                await accounts.send_as_crowd(calls(accounts, crowd, wave))
            await trio.sleep_until(due)


def _empty_accounts(wave: int) -> range:
    return range(FIRST_EMPTY + wave * CROWD, FIRST_EMPTY + (wave + 1) * CROWD)


def empty_requests(accounts: Accounts, _: Sequence[Trader], wave: int) -> Iterator[BatchCall]:
    """Request credit for new accounts, and as often for one account."""
    for index in _empty_accounts(wave):
        yield accounts.at_venue("request_credit", index, 10**6 * USD)
        yield accounts.at_venue("request_credit", FIRST_EMPTY, 10**6 * USD)


def _dust_deposits(accounts: Accounts, _: Sequence[Trader], wave: int) -> Iterator[BatchCall]:
    return (accounts.at_vault("deposit", at, accounts.token, 1) for at in _empty_accounts(wave))


def _least_deposits(accounts: Accounts, _: Sequence[Trader], wave: int) -> Iterator[BatchCall]:
    for index in _empty_accounts(0) if wave == 0 else ():
        yield accounts.at_vault("deposit", index, accounts.token, 110 * USD)


def _first_requests(accounts: Accounts, _: Sequence[Trader], wave: int) -> Iterator[BatchCall]:
    return (accounts.at_venue("request_credit", at, (10 + wave) * USD) for at in _empty_accounts(0))


def _answers(accounts: Accounts, crowd: Sequence[Trader], _: int) -> Iterator[BatchCall]:
    return (accounts.at_vault("deposit", it.index, accounts.token, 2 * USD) for it in crowd)


def _requests(accounts: Accounts, crowd: Sequence[Trader], wave: int) -> Iterator[BatchCall]:
    return (accounts.at_venue("request_credit", it.index, it.credit + wave) for it in crowd)


def _withdrawals(accounts: Accounts, crowd: Sequence[Trader], wave: int) -> Iterator[BatchCall]:
    for it in crowd if wave == 0 else ():  # a later request would replace this one
        yield accounts.at_vault("request_withdraw", it.index, accounts.token, USD, CROWD_OWNER)


def _in_turn(crowd: Sequence[Trader], wave: int) -> Sequence[Trader]:
    """Return the accounts of a wave, so that orders without a price wait at all times."""
    return crowd[wave % TURNS :: TURNS]


def dust_closes(accounts: Accounts, crowd: Sequence[Trader], wave: int) -> Iterator[BatchCall]:
    """Order closes of the least size."""
    for it in _in_turn(crowd, wave):
        yield accounts.at_venue("order", it.index, MARKET, 1, True, 0)


def _unpaid_closes(accounts: Accounts, crowd: Sequence[Trader], wave: int) -> Iterator[BatchCall]:
    """Order closes of about a dollar, which pay less than the fill fee."""
    for it in _in_turn(crowd, wave):
        yield accounts.at_venue("order", it.index, MARKET, it.size // 300, True, 0)


def _stops(accounts: Accounts, crowd: Sequence[Trader], wave: int) -> Iterator[BatchCall]:
    stop = Trigger(0, Side.BELOW, PRICE_E8 * 99 // 100)
    for it in crowd if wave == 0 else ():
        yield BatchCall(accounts.perps, triggers.set_call(it.index, stop), gas=GAS)


def _reached_stops(accounts: Accounts, crowd: Sequence[Trader], wave: int) -> Iterator[BatchCall]:
    """Set stops that fire at once, beside the users' first orders and decisions."""
    stop = Trigger(0, Side.BELOW, 2 * PRICE_E8)
    for it in crowd if wave == REACHED_WAVE else ():
        yield BatchCall(accounts.perps, triggers.set_call(it.index, stop), gas=GAS)


def _mixed_orders(accounts: Accounts, crowd: Sequence[Trader], wave: int) -> Iterator[BatchCall]:
    """Fire triggers that close dust, beside unpaid closes."""
    dust = Trigger(0, Side.BELOW, 2 * PRICE_E8, share_ppm=5_000)
    for it in _in_turn(crowd[::2], wave):
        yield BatchCall(accounts.perps, triggers.set_call(it.index, dust), gas=GAS)
        yield accounts.at_venue("trigger", it.account, dust.slot)
    yield from _unpaid_closes(accounts, crowd[1::2], wave)


def _settlements(accounts: Accounts, crowd: Sequence[Trader], _: int) -> Iterator[BatchCall]:
    """Log every position again, also those of the honest users."""
    for account in (*(it.account for it in crowd), *accounts.honest):
        yield accounts.at_venue("settle", account, MARKET)


def _gifts(accounts: Accounts, _: Sequence[Trader], __: int) -> Iterator[BatchCall]:
    return (accounts.at_vault("deposit_for", at, accounts.token, 1) for at in accounts.honest[:2])


CHAIN_FLOODS = {
    "junk logs": ChainFlood([empty_requests, _dust_deposits, _gifts]),
    "newcomers": ChainFlood([_least_deposits, _first_requests]),
    "requests for credit": ChainFlood([_requests], SAFE_PPM, every_s=0),
    "withdrawals": ChainFlood([_withdrawals], SAFE_PPM),
    "dust orders": ChainFlood([dust_closes], SAFE_PPM),
    "unpaid orders": ChainFlood([_unpaid_closes], SAFE_PPM),
    "mixed orders": ChainFlood([_mixed_orders], SAFE_PPM),
    "settlements": ChainFlood([_settlements], RISKY_PPM, every_s=0),
    "small stops": ChainFlood([_stops], SAFE_PPM),
    "reached stops": ChainFlood([_reached_stops], SAFE_PPM),
    "small margin calls": ChainFlood([_answers], RISKY_PPM, every_s=0),
}
CHAIN_FLOODS["all floods on the chains"] = ChainFlood(
    [calls for flood in CHAIN_FLOODS.values() for calls in flood.calls], SAFE_PPM
)
