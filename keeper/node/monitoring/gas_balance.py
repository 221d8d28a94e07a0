"""Monitor the gas balance of every sending account, and how many transactions it pays for."""

import math
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from functools import partial

import trio

from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.port import Chain, Fees
from keeper.chain.reads import ReadResults, read
from keeper.common.chains.facts import crash_fee
from keeper.common.condition import Condition, Remedy, bad, graded, ok, unknown
from keeper.common.formatting import chain_name, count, gas, short
from keeper.common.observed import Observed
from keeper.common.schedule import Backoff
from keeper.common.timing.aligned_sleep import aligned_deadline, aligned_sleep
from keeper.common.timing.clock import CLOCK, NEVER, Clock, Instant
from keeper.common.units import ChainId, ceil_div
from keeper.node.monitoring.node_checks import chain_condition
from keeper.transactions.signing.accounts import ACCOUNT_NAMES

NETWORK_POLL_S = 60.0
"""The poll interval of a network keeper: 1,440 billed calls a day on each chain."""
LIQUIDATOR_POLL_S = 15.0
"""The interval of a live standalone liquidator: 5,760 calls a day, of a goal of at most 150,000."""
CLOCK_POLL_S = 900.0
"""The interval of a standalone keeper that sends nothing, and so only checks its clock."""
ALERT_POLL_S = 5.0
"""The first interval while there is an alert. It then grows, because an alert can last for days."""
_FEE_REFRESH_S = 4 * 3600
"""The tip and the gas schedule are read this rarely. The base fee comes with every read."""
TIMEOUT_S = 10.0
GRACE_S = 15.0
"""A reading counts for this long beyond its interval, in which a failed read is repeated twice."""
REPORTED_FAILURES = 3
"""After this many failed reads without any success, their error is reported."""
MIN_TRANSACTIONS = 20
"""An account should hold gas for this many transactions, and for one at the chain's crash fee."""
MAX_CLOCK_SKEW_S = 5
"""A block this far in the future means that the local clock is behind."""
_SHOWN_WEI = 10**14
"""The smallest amount that an alert shows."""
GAS_GRADES = ("gas", "little_gas")
_NAMES_BY_ROLE = {role.value: name for role, name in ACCOUNT_NAMES.items()}
"""The accounts' names in `keeper wallet`."""


@dataclass(frozen=True, slots=True)
class GasBalance:
    """One account on one chain.

    Args:
        address: 20 bytes.
        wei: its balance.
        affordable: the number of transactions that the balance pays for at the current fee.
        minimum: the balance below which it is reported as low.
    """

    address: bytes
    wei: int
    affordable: int
    minimum: int = 0


def minimum_balance(chain: ChainId, price: int, units: int) -> int:
    """Return the wei below which an account is low on gas, for transactions of `units` gas."""
    return max(MIN_TRANSACTIONS * price, crash_fee(chain, price), 1) * units


@dataclass(frozen=True, slots=True)
class _Reading:
    """The accounts of one chain by role, and by how much its newest block is in the future."""

    accounts: dict[str, GasBalance]
    skew_s: int

    @property
    def has_alert(self) -> bool:
        is_low = any(account.wei < account.minimum for account in self.accounts.values())
        return is_low or self.skew_s > MAX_CLOCK_SKEW_S


def _shortage(chain: ChainId, role: str, account: GasBalance) -> str:
    enough = count(account.affordable, "transaction") if account.affordable else "no transaction"
    if account.affordable >= MIN_TRANSACTIONS:
        enough = "no transaction at a crash's fee"
    return (
        f"the {_NAMES_BY_ROLE.get(role, role)} account 0x{account.address.hex()}"
        f" has {gas(account.wei, chain)} on {chain_name(chain)}, enough for {enough}"
    )


def _top_up(chain: ChainId, account: GasBalance) -> Remedy:
    """Advise a quarter more than the minimum, so that the next transaction raises no alert."""
    wei = ceil_div(account.minimum * 5 // 4 - account.wei, _SHOWN_WEI) * _SHOWN_WEI
    return Remedy(f"Send {gas(wei, chain)} on {chain_name(chain)} to", "0x" + account.address.hex())


class GasBalanceMonitor:
    """Polls the balances of a keeper's sending accounts, and checks the local clock.

    Args:
        chains: the chains to poll.
        senders: the sending addresses by role; empty if the keeper sends nothing.
        signer_errors: returns the accounts that cannot sign now, with the reasons.
        every_s: the time between two reads.
        estimates: provides the gas of one transaction.
        unused: the roles that no live duty sends from. They may be empty in a keeper that is ready.
        clock: the clock to check.
    """

    def __init__(
        self,
        chains: Mapping[ChainId, Chain],
        senders: Mapping[str, bytes],
        signer_errors: Callable[[], Mapping[bytes, str]] = dict,
        every_s: float = NETWORK_POLL_S,
        estimates: GasEstimates | None = None,
        unused: Collection[str] = (),
        clock: Clock = CLOCK,
    ) -> None:
        self._every_s, self._estimates = every_s, estimates or GasEstimates()
        self._senders, self._unused, self._clock = senders, unused, clock
        self._signer_errors = signer_errors
        self._fees: dict[ChainId, tuple[Instant, Fees]] = {}
        self._doubted = trio.Event()
        retry = Backoff(ALERT_POLL_S, 2 * ALERT_POLL_S if senders else every_s)
        self._readings = {
            at: Observed(
                partial(self._read, chain),
                every_s + GRACE_S,
                retry,
                timeout_s=TIMEOUT_S,
                clock=clock,
            )
            for at, chain in chains.items()
        }

    @property
    def balances(self) -> dict[ChainId, dict[str, GasBalance]]:
        """The accounts by role, on each chain with a current reading."""
        readings = {chain: observed.value for chain, observed in self._readings.items()}
        return {chain: one.accounts for chain, one in readings.items() if one and one.accounts}

    def error(self, chain: ChainId) -> str:
        """Return why the balances on a chain are not known, unless their first read is due."""
        observed = self._readings.get(chain)
        if observed is None or not self._senders or not observed.problem:
            return ""
        if observed.age_s == math.inf and observed.schedule.failures < REPORTED_FAILURES:
            return ""
        return f"the gas balance or the fees cannot be read: {observed.problem}"

    def doubt(self) -> None:
        """Read the balances early, because the keeper has left out work that it cannot pay for."""
        self._doubted.set()
        self._doubted = trio.Event()

    async def run(self) -> None:
        """Poll until cancelled."""
        async with trio.open_nursery() as nursery:
            for observed in self._readings.values():
                nursery.start_soon(self._watch, observed)

    async def _watch(self, observed: Observed[_Reading]) -> None:
        healthy_at = self._clock.now()
        while True:
            reading = await observed.refresh()
            if reading is None or observed.schedule.failures:
                await trio.sleep(max(observed.schedule.wait_s(), ALERT_POLL_S))
            elif reading.has_alert:
                lasted_s = self._clock.age_s(healthy_at)
                await self._pause(observed, min(self._every_s, max(ALERT_POLL_S, lasted_s / 4)))
            else:
                await self._pause(observed, self._every_s)
                healthy_at = self._clock.now()

    async def _pause(self, observed: Observed[_Reading], seconds: float) -> None:
        """Sleep. After a doubt, the reading may get only as old as a liquidator's."""
        with trio.move_on_at(aligned_deadline(seconds)):
            await self._doubted.wait()
            await aligned_sleep(LIQUIDATOR_POLL_S - observed.age_s)

    async def _read(self, chain: Chain) -> _Reading:
        results = await read(chain, (), balances=tuple(self._senders.values()))
        skew_s = int(results.timestamp - self._clock.unix())
        return _Reading(await self._balances_of(chain, results) if self._senders else {}, skew_s)

    async def _balances_of(self, chain: Chain, results: ReadResults) -> dict[str, GasBalance]:
        read_at, fees = self._fees.get(chain.id, (NEVER, None))
        if fees is None or self._clock.age_s(read_at) > _FEE_REFRESH_S:
            fees = await chain.fees()
            self._fees[chain.id] = self._clock.now(), fees
            self._estimates.observe(chain.id, fees.amsterdam)  # that hard fork changes gas costs
        units = self._estimates.largest(chain.id)  # the gas of the most expensive transaction
        price = 2 * (results.base_fee or fees.base) + fees.tip
        cost, minimum = max(1, price * units), minimum_balance(chain.id, price, units)
        return {
            name: GasBalance(address, wei, wei // cost, minimum)
            for (name, address), wei in zip(self._senders.items(), results.balances, strict=True)
        }

    def conditions(self) -> Iterator[Condition]:
        """Report the accounts that cannot sign or are low on gas, and a slow clock."""
        yield ok("signer")
        step = Remedy("Check the signer:", "keeper doctor")
        for sender, cause in self._signer_errors().items():
            yield bad("signer", short(sender), f"{short(sender)} cannot send; {cause}", step)
        for chain, observed in self._readings.items() if self._senders else ():
            if reading := observed.value:
                found = self._gas(chain, reading.accounts)
            elif error := self.error(chain):
                found = unknown("gas", str(chain))
                yield chain_condition(chain, error)
            else:
                unread = f"the gas balance on {chain_name(chain)} has not been read yet"
                found = unknown("gas", str(chain), unread)
            yield from graded(GAS_GRADES, found)
        yield self._clock_condition()

    def _gas(self, chain: ChainId, accounts: Mapping[str, GasBalance]) -> Condition:
        """Describe every low account. One that stops a duty comes first, and decides the kind."""

        def rank(role: str) -> tuple[bool, int]:
            return role in self._unused or accounts[role].affordable > 0, accounts[role].wei

        roles = sorted((at for at, one in accounts.items() if one.wei < one.minimum), key=rank)
        if not roles:
            return ok("gas", str(chain))
        cause = "; ".join(_shortage(chain, role, accounts[role]) for role in roles)
        steps = [_top_up(chain, accounts[role]) for role in roles]
        kind = "little_gas" if accounts[roles[0]].affordable else "gas"
        return bad(kind, str(chain), cause, *steps, tolerated=roles[0] in self._unused)

    def _clock_condition(self) -> Condition:
        readings = {chain: observed.value for chain, observed in self._readings.items()}
        skews = {chain: reading.skew_s for chain, reading in readings.items() if reading}
        ahead = {chain: skew_s for chain, skew_s in skews.items() if skew_s > MAX_CLOCK_SKEW_S}
        if not ahead:
            return unknown("clock") if len(skews) < len(readings) else ok("clock")
        chain = max(ahead, key=ahead.__getitem__)
        cause = (
            f"the local clock is {ahead[chain]} s behind the newest block of {chain_name(chain)}"
        )
        if len(ahead) == 1 < len(skews):
            cause += "; no other chain confirms this, so its timestamps may be wrong instead"
        step = Remedy("Enable time synchronization:", "timedatectl set-ntp true")
        return bad("clock", "", cause, step)
