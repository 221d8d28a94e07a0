"""Turns intents into effects on chains: refuses, rehearses, hands over to a lane, and waits.

    submit ─▶ mode? ─▶ simulate at the certified block ─▶ journal(planned) ─▶ lane (`worker.py`)
    wait   ◀──────────────────────────────────────────── task closed, or mined if that is enough

One task per lane, so an account's nonces have one owner.
"""

import time
from collections.abc import Callable, Mapping
from copy import copy
from dataclasses import replace
from typing import Self

import structlog
import trio

from keeper.chain.port import BlockRef, Call, Chain
from keeper.common.errors import ConfigError
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.units import PPM, PRICE_DECIMALS, ChainId, Wei
from keeper.transactions.fees import Schedule
from keeper.transactions.group_commit import GroupCommit
from keeper.transactions.ledger import LedgerTask, Planned, TransactionLedger
from keeper.transactions.modes import Account, KeySource, equip
from keeper.transactions.request import Intent, Mode, SenderRole, Status, TaskOutcome, TaskState
from keeper.transactions.signer import Sender
from keeper.transactions.worker import SenderTally, SenderWorker

log = structlog.get_logger(__name__)

SCHEDULES: Mapping[SenderRole, Schedule] = {
    SenderRole.URGENT: Schedule(tip_ppm=2 * PPM, patience=1),
    SenderRole.SETTLEMENT: Schedule(patience=3),
    SenderRole.HOUSEKEEPING: Schedule(patience=10),
}


class Executor:
    """Turns intents into effects on chains, each at most once.

    Args:
        ledger: where everything is written first.
        chains: the chains it may act on.
        mode: how far it goes.
        keys: per (chain, lane) where the private key comes from; asked in live mode only.
        schedules: how eager each lane is.
        poll_s: how often a lane looks when nothing wakes it.
        clock: tells unix seconds, for the ledger's story.
        coin_price: of a chain's native coin in 10**-8 dollars, 0 where it is not known.
    """

    def __init__(
        self,
        ledger: TransactionLedger,
        chains: Mapping[ChainId, Chain],
        mode: Mode,
        keys: Mapping[Account, KeySource],
        *,
        schedules: Mapping[SenderRole, Schedule] = SCHEDULES,
        metrics: Metrics | None = None,
        poll_s: float = 0.5,
        clock: Callable[[], float] = time.time,
        coin_price: Callable[[ChainId], int] = lambda _: 0,
    ) -> None:
        self.mode, self._chains, self._coin_price = mode, chains, coin_price
        self._equipment = equip(mode, keys)
        self._journal = GroupCommit(ledger, clock)
        tally = SenderTally(metrics or Metrics())
        self._lanes = {
            (chain, lane): SenderWorker(
                chains[chain], lane, signer, schedules[lane], ledger, self._journal, tally, poll_s
            )
            for (chain, lane), signer in self._equipment.signers.items()
        }

    def up_to(self, mode: Mode) -> Self:
        """Return this executor for somebody who may go less far: same ledger, no accounts."""
        order = list(Mode)
        if order.index(mode) >= order.index(self.mode):
            return self
        lower = copy(self)
        lower.mode, lower._equipment, lower._lanes = mode, equip(mode, {}), {}
        return lower

    def address(self, chain: ChainId, lane: SenderRole) -> bytes | None:
        """Return the account of a lane, in live mode."""
        found = self._lanes.get((chain, lane))
        return None if found is None else found.signer.address

    def _signers(self) -> set[Sender]:
        """Return who signs for the lanes; one account may do so on several chains."""
        return {lane.signer for lane in self._lanes.values()}

    def unsigned(self) -> dict[bytes, str]:
        """Return the accounts that cannot sign now, and why."""
        return {signer.address: signer.trouble for signer in self._signers() if signer.trouble}

    async def run(self) -> None:
        """Recover what was open and work until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._journal.run)
            for signer in self._signers():
                nursery.start_soon(signer.run)
            for lane in self._lanes.values():
                nursery.start_soon(lane.run)

    def poke(self, chain: ChainId) -> None:
        """Look at a chain's lanes now: call it at every chain event."""
        for (each, _), lane in self._lanes.items():
            if each == chain:
                lane.wake.set()

    # submitting ------------------------------------------------------------------------------

    async def submit(
        self, intent: Intent, *, certified: BlockRef | None = None, settled: bool = True
    ) -> TaskOutcome:
        """Do it once, and return how it ended; the same intent again joins the first.

        Args:
            intent: what to do.
            certified: the block the plan was made on; simulated there before anything is written.
            settled: wait for a final block; False returns as soon as it is mined.

        Raises:
            LocalError: another intent has this key, or the lane has no account.
            RemoteFault: the chain cannot be asked before anything was written.
        """
        if not self._equipment.accepts:
            return TaskOutcome(intent.key, Status.REFUSED, Reason.MODE_OFF)
        if not self._equipment.rehearses:
            return self._not_sent(intent, Status.RECORDED)
        if await self._journal.task(intent.key) is None:
            refusal = await self._rehearse(intent, certified)
            if refusal is not None:
                return refusal
        if not self._equipment.sends:
            return self._not_sent(intent, Status.REHEARSED)
        lane = self._lanes.get((intent.chain, intent.lane))
        if lane is None:
            raise ConfigError(f"no account for lane {intent.lane.value} on chain {intent.chain}")
        await self._journal.write(Planned(self._capped(intent)))
        lane.wake.set()
        return await self.wait(intent.key, settled=settled)

    def _capped(self, intent: Intent) -> Intent:
        """Return the intent with its cap in dollars as coin."""
        price = self._coin_price(intent.chain)
        if not intent.cap_usd or price <= 0:
            return intent
        return replace(intent, fee_cap=Wei(intent.cap_usd * 10 ** (18 + PRICE_DECIMALS) // price))

    def _not_sent(self, intent: Intent, status: Status) -> TaskOutcome:
        """Log what would have been sent in another mode."""
        log.info(
            "intent_not_sent",
            mode=self.mode.value,
            task=intent.key.hex(),
            chain=intent.chain,
            lane=intent.lane.value,
            why=intent.why,
        )
        return TaskOutcome(intent.key, status, Reason.MODE_OFF)

    async def look(self, key: bytes) -> LedgerTask | None:
        """Return a task as the ledger has it, in whatever mode, or None if it was never planned."""
        return await self._journal.look(key)

    async def wait(self, key: bytes, *, settled: bool = True) -> TaskOutcome:
        """Return the outcome of a task once it is closed, or mined if that is enough."""

        def ended(task: LedgerTask) -> bool:
            return not task.open or (not settled and task.state is TaskState.MINED)

        return (await self._journal.until(key, ended)).outcome

    async def _rehearse(self, intent: Intent, certified: BlockRef | None) -> TaskOutcome | None:
        """Return why not, or None: simulated at the certified block, or at the newest."""
        call = Call(
            intent.to,
            intent.data,
            self.address(intent.chain, intent.lane) or intent.sender,
            intent.value,
            b"" if self._equipment.sends else intent.code,
        )
        ran = await self._chains[intent.chain].simulate(call, certified)
        if ran.ok:
            return None
        return TaskOutcome(intent.key, Status.REFUSED, Reason.REVERTED, detail=ran.reason)
