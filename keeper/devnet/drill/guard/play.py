"""Lower the prices step by step under a running guard, and record what happens.

After each step the prices wait until the guard has nothing left to do. The result therefore does
not depend on the speed of the machine or of the endpoints.
"""

from collections import Counter
from collections.abc import Callable, Sequence

import trio

from keeper.common.amounts import approx_dollars
from keeper.common.errors import LocalError
from keeper.common.formatting import chain_name, ratio
from keeper.common.units import NO_DEBT, PPM
from keeper.devnet.drill.guard.crash import liquidation, next_fall, plan_crash
from keeper.devnet.drill.guard.market import ForkMarket
from keeper.devnet.drill.guard.report import ForkTransaction, RehearsedLoan
from keeper.guard.history import phase_of
from keeper.guard.port import Phase
from keeper.guard.protection import ProtectionState
from keeper.guard.rescue import GuardedAccount, Rescue, RescueMethod
from keeper.guard.service import Guard
from keeper.guard.status import AccountStatus
from keeper.transactions.signing.signer import unsigned_of

POLL_S = 0.25
QUIET_S, PATIENCE_S = 1.25, 6.0
"""A step ends when the guard has been idle this long: briefly, or longer if a loan is in danger."""
STOP_PATIENCE_S = 20.0
"""The same in the step that reaches a stop loss. Its sale may first need a new simulation."""
STEP_TIMEOUT_S = 60.0
"""A step ends after this time anyway. The time in which a fork fetches state does not count."""
_PENDING, _EFFECTIVE = (Phase.SENDING, Phase.IN_TRANSIT), (Phase.APPLIED, Phase.DONE)


class CrashPlay:
    """One crash. `announce` gets each event as it happens."""

    def __init__(self, market: ForkMarket, guard: Guard, announce: Callable[[str], None]) -> None:
        self._market, self._guard, self._announce = market, guard, announce
        self.events: list[str] = []
        self.transactions: dict[str, ForkTransaction] = {}
        self.gas = self.fees = 0
        """The µUSD that the keeper's gas cost, and those that bridges and swaps took."""
        self.missed_stops: set[GuardedAccount] = set()
        """The loans whose stop loss was due and had not sold at the end of the last step."""
        self._earlier = set(guard.journal.rescues)
        self._told: set[tuple[bytes, str]] = set()
        self._positions = list(market.start.values())
        self._lowest = [position.health_ppm for position in self._positions]
        self._held = market.held_at_start

    async def run(self, chosen: Sequence[GuardedAccount], fall_ppm: int) -> None:
        """Play the crash of the chosen loans to its end, or until a loan can be liquidated.

        Raises:
            LocalError: the keeper cannot read a loan, or no price liquidates any.
        """
        market = self._market
        await self._settle()
        for status in map(self._status, market.start):
            name, protection = market.name_of(status.account), status.protection
            if status.decision is None:
                raise LocalError(f"the keeper cannot read {name} on the fork: {protection.reason}")
            self._tell(f"{name} is {protection.state}: {protection.reason}")
        covered = [
            (market.start[one], self._status(one).protection.covered_fall_ppm) for one in chosen
        ]
        await market.begin(crash := plan_crash(covered, fall_ppm))
        if not crash.end_ppm:
            raise LocalError("no move of a single price liquidates these loans")
        for fork in market.forks.values():
            await fork.raise_fees()
        while market.fall_ppm < crash.end_ppm and min(self._lowest) >= PPM:
            plans = [self._status(account).decision for account in market.start]
            levels = [
                (position.health_ppm, plan.trigger_ppm if plan else PPM)
                for position, plan in zip(self._positions, plans, strict=True)
            ]
            await market.move(min(next_fall(market.fall_ppm, levels), crash.end_ppm))
            await self._read_loans()
            healths = ", ".join(ratio(position.health_ppm) for position in self._positions)
            self._tell(f"{market.prices_text()}: health factor {healths}")
            if min(self._lowest) >= PPM:
                await self._settle()

    def _tell(self, text: str) -> None:
        self.events.append(text)
        self._announce(text)

    def _status(self, account: GuardedAccount) -> AccountStatus:
        status = self._guard.status_of(account.key)
        assert status is not None
        return status

    def _rescues(self) -> list[tuple[Rescue, Phase]]:
        new = (one for one in self._guard.journal.rescues.values() if one.id not in self._earlier)
        return [(rescue, phase_of(rescue, self._guard.progress)) for rescue in new]

    async def _read_loans(self) -> None:
        self._positions = await self._market.positions()
        self._lowest = list(
            map(min, self._lowest, (one.health_ppm for one in self._positions), strict=False)
        )

    async def _settle(self) -> None:
        """Wait until the guard has read the present prices and is idle, and count its costs."""
        market, waited_s, quiet_s = self._market, 0.0, 0.0
        readings, fetched = Counter[GuardedAccount](), -1
        reached = await market.due_stops() - self.missed_stops
        last = {account: _state_of(self._status(account)) for account in market.start}
        while waited_s < STEP_TIMEOUT_S:
            for account in market.start:
                self._guard.wake(account.venue)
            await trio.sleep(POLL_S)
            for fork in market.forks.values():
                await fork.batch([])  # returns when the fork has answered the earlier requests
            before, fetched = fetched, sum(fork.gateway.calls for fork in market.forks.values())
            self._tell_rescues()
            statuses = list(map(self._status, market.start))
            for status in statuses:
                readings[status.account] += _state_of(status) is not last[status.account]
                last[status.account] = _state_of(status)
            is_busy = any(phase in _PENDING for _, phase in self._rescues()) or any(
                one.decision is None or one.decision.actions for one in statuses
            )
            waited_s += POLL_S * (fetched == before)
            quiet_s = 0 if is_busy or fetched != before else quiet_s + POLL_S
            is_in_doubt = any(
                one.protection.endangered
                or one.protection.state is ProtectionState.UNKNOWN
                or (not market.fall_ppm and one.protection.state is not ProtectionState.PROTECTED)
                for one in statuses
            )
            # The first reading may have begun before the prices moved.
            if min(readings.values()) < 2 or quiet_s < (PATIENCE_S if is_in_doubt else QUIET_S):
                continue
            if not reached or quiet_s >= STOP_PATIENCE_S or not reached & await market.due_stops():
                break
        await self._count_costs()
        self.missed_stops = await market.due_stops()
        for account in (one for one in market.start if one in reached & self.missed_stops):
            reason = self._status(account).protection.reason
            self._tell(
                f"the stop loss of {market.name_of(account)} is due and has not sold: {reason}"
            )

    def _tell_rescues(self) -> None:
        for rescue, phase in self._rescues():
            progress = self._guard.progress.get(rescue.id)
            detail = rescue.result or (progress.detail if progress else "")
            text = _rescue_text(rescue)
            if phase in _EFFECTIVE:
                text += " has arrived" if rescue.crossing else " is mined"
            elif phase not in _PENDING:
                text += f" has failed: {detail or 'it reverted'}"
            elif progress and progress.blocked:
                text += f" is stuck: {detail}"
            else:
                text += " begins"
            if (event := (rescue.id, text.partition(":")[0])) not in self._told:
                self._told.add(event)
                self._tell(text)

    async def _count_costs(self) -> None:
        market, counted = self._market, len(self.transactions)
        for chain, fork in market.forks.items():
            for name, raw in list(fork.sent.items()):
                if name not in self.transactions and (
                    receipt := await fork.call("eth_getTransactionReceipt", [name])
                ):
                    used, succeeded = int(receipt["gasUsed"], 16), receipt["status"] == "0x1"
                    fee = used * int(receipt["effectiveGasPrice"], 16)
                    self.transactions[name] = ForkTransaction(chain, succeeded, used, fee, raw)
                    self.gas += market.native_value(chain, fee)
                    paid = unsigned_of(bytes.fromhex(raw[2:])).value * succeeded
                    self.fees += market.native_value(chain, paid)
        if len(self.transactions) > counted:
            await self._read_loans()
            lost, self._held = self._held.copy(), await market.holdings.read(self._positions)
            lost.subtract(self._held)
            self.fees += market.holdings.value(lost, market.crash, market.fall_ppm)

    @property
    def has_unfinished_rescue(self) -> bool:
        """Whether the last rescue of a loan has failed or is still pending."""
        last = {rescue.account: phase for rescue, phase in self._rescues()}
        return any(phase not in _EFFECTIVE for phase in last.values())

    def loans(self) -> list[RehearsedLoan]:
        """Return each loan's result."""
        market, rows = self._market, []
        rescues = Counter(one.account for one, phase in self._rescues() if phase in _EFFECTIVE)
        for account, now, lowest in zip(market.start, self._positions, self._lowest, strict=True):
            start, protection = market.start[account], self._status(account).protection
            # A rescue can be mined before the first reading after a step.
            decided = (one.health_ppm for one, _ in self._rescues() if one.account == account.key)
            unguarded = market.crash.unguarded(start, market.fall_ppm)
            is_aave = market.home.venue(account.venue)["kind"] == "aave_v3"
            rows.append(
                RehearsedLoan(
                    account.venue, market.name_of(account), start.health_ppm,
                    min([lowest, *decided]), now.health_ppm if now.health_ppm < NO_DEBT else None,
                    max(unguarded.debt - now.debt, 0), rescues[account.key],
                    protection.state.value, protection.reason, unguarded.health_ppm,
                    *liquidation(unguarded, is_aave=is_aave), account in self.missed_stops,
                )
            )  # fmt: skip
        return rows


def _state_of(status: AccountStatus) -> object:
    """Return an object that each reading of an account replaces."""
    return status.planned and status.planned.state


def _rescue_text(rescue: Rescue) -> str:
    amount = approx_dollars(rescue.amount)
    if rescue.method is RescueMethod.TRANSFER:  # one that was never sent has no route
        origin = f" from {chain_name(rescue.crossing.origin)}" if rescue.crossing else ""
        return f"a transfer of {amount}{origin}"
    if rescue.method is RescueMethod.UNWIND:
        return f"a sale of collateral for {amount}"
    return f"a {'deposit of collateral' if rescue.adds_collateral else 'repayment'} of {amount}"
