"""Read an owner's standby orders: the locks and fills from the chains, the duties from keepers.

Duties exist only in the keepers' snapshot. A keeper's answer is not verified against the seal, so
nothing that moves funds depends on it.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated

import msgspec

from keeper.chain.head_age import HeadClock
from keeper.common.errors import FlowkeeperError
from keeper.common.formatting import keeper_name, utc_time
from keeper.common.formulas.standby import RENEWAL_S
from keeper.common.hex_input import read_bytes
from keeper.common.timing.clock import CLOCK
from keeper.contracts import standby
from keeper.settings.network import ChainSpec, Token
from keeper.snapshot.queries.objects import DutyLiability, DutyResultRow, KeeperCapacity, SealedDuty
from keeper.trader.connection.reader import Head
from keeper.trader.connection.session import Connection
from keeper.trader.standby.evidence import CommitteeChanges, KeeperCover
from keeper.trader.standby.quote import CONTRACT, LoanReading
from keeper.web.client import request_sync

MAX_ORDERS = 32
"""Orders in one request to a keeper."""
MAX_KEEPERS = 4
"""Keepers that are asked. The newest answer counts, so one that lags does no harm."""
STALE_S = 120
"""A snapshot of this age shows that the committee has stopped, or that the keeper lags."""
ENDS_SOON_S = 3 * standby.DAY_S
_RESCAN_BLOCKS = 10_000
"""Blocks that are read again, because they may have been reorganised or not been indexed yet."""


class Duties(msgspec.Struct, frozen=True):
    """A keeper's answer at `/standby`; see `SealedStandby`."""

    network: str
    time: int
    capacity_uusd: int
    wei_per_uusd: Annotated[int, msgspec.Meta(gt=0)]
    duties: tuple[SealedDuty, ...]
    results: tuple[DutyResultRow, ...]
    liabilities: tuple[DutyLiability, ...]
    keepers: tuple[KeeperCapacity, ...]


@dataclass(frozen=True, slots=True)
class LockedOrder:
    """One locked order.

    Args:
        id: the order's id.
        state: `on_duty`, `no_duty`, `unknown` (no keeper answered, or the loan's chain is unread),
            `spent`, `cancelled`, `ended`, `unpaid` or `closed`.
        detail: the state as a sentence.
        terms: its terms.
        asset: the token of the budget on the funding chain.
        balance: the lock on the funding chain.
        progress: the requests and fills on the loan's chain; None if it could not be read.
        loan: the loan now; None if it could not be read.
        duties: the current duty and the next ones, earliest first.
        results: the latest duties that have ended.
        warnings: further reasons for the owner to act.
        cover: the funds of the keeper on duty; None without one, or if they are unknown.
        committee: the committee that controls an active order's lock; None if it is unknown.
    """

    id: str
    state: str
    detail: str
    terms: standby.StandbyTerms
    asset: Token
    balance: standby.LockBalance
    progress: standby.StandbyProgress | None
    loan: LoanReading | None
    duties: tuple[SealedDuty, ...] = ()
    results: tuple[DutyResultRow, ...] = ()
    warnings: tuple[str, ...] = ()
    cover: KeeperCover | None = None
    committee: CommitteeChanges | None = None

    @property
    def is_active(self) -> bool:
        """Whether a rescue can still be requested."""
        return self.state in ("on_duty", "no_duty", "unknown")

    @property
    def needs_attention(self) -> bool:
        """Whether the owner has to act, or may count on a protection that the loan lacks."""
        return self.state not in ("on_duty", "cancelled", "closed") or bool(self.warnings)


def staleness(chain: int, head: Head) -> str:
    """Return why a chain's newest block is too old to describe the present, or ""."""
    return HeadClock(chain).observe(head.number, head.timestamp, 0, CLOCK.unix()).stale


def find_locks(
    connection: Connection, chain: ChainSpec, folder: Path, *unsent: standby.StandbyTerms
) -> tuple[list[standby.StandbyTerms], str]:
    """Return the terms of the owner's locks on a chain, even unmined ones, and its `staleness`.

    `folder` keeps the result with the `unsent` terms, because an endpoint's logs can lag its state.
    """
    path, first, found = folder / f"standby-{chain.id}.json", chain.start_block, []
    with suppress(OSError, ValueError, TypeError):
        block, encoded = json.loads(path.read_text())
        found = [standby.StandbyTerms.decode(bytes.fromhex(one)) for one in encoded]
        first = int(block)
    head = connection.head(chain.id)
    topics = (standby.LOCKED_TOPIC, None, connection.owner.rjust(32, b"\0"))
    logs = connection.watch(chain.id, connection.address(chain, CONTRACT), topics, first)()
    logged = (standby.StandbyTerms.decode(log.data) for log in logs)
    found = list(dict.fromkeys([*found, *logged, *unsent]))
    if found:  # an address without orders leaves no file
        content = max(first, head.number - _RESCAN_BLOCKS), [one.encode().hex() for one in found]
        with suppress(OSError):
            folder.mkdir(parents=True, exist_ok=True)
            path.write_text(json.dumps(content))  # a damaged file only repeats the search
    return found, staleness(chain.id, head)


def read_duties(network: bytes, urls: Sequence[str], orders: Sequence[str]) -> Duties | str:
    """Return the newest answer of the keepers about up to `MAX_ORDERS`, or why there is none."""
    answers, errors = [], []
    for url in urls[:MAX_KEEPERS]:
        try:
            response = request_sync(
                "GET", url, path="/standby", params={"orders": ",".join(orders)}
            )
            if response.status != 200:
                errors.append(f"{response.origin} has no sealed snapshot (HTTP {response.status})")
            elif (answer := msgspec.json.decode(response.body, type=Duties)).network == (
                "0x" + network.hex()
            ):
                answers.append(answer)
            else:
                errors.append(f"{response.origin} belongs to another network")
        except (FlowkeeperError, msgspec.DecodeError) as error:
            errors.append(str(error))
    if answers:
        return max(answers, key=lambda answer: answer.time)
    if not urls:
        return 'network.json lists no keeper under "api"; name one with --api URL'
    return f"no keeper answered: {'; '.join(errors)}"


def with_state(order: LockedOrder, duties: Duties | str, now: int) -> LockedOrder:
    """Return an order with its duties, state and warnings at a time."""
    terms, progress = order.terms, order.progress or standby.StandbyProgress()
    if isinstance(duties, Duties):
        order = replace(
            order,
            duties=tuple(row for row in duties.duties if row.order == order.id and now < row.end),
            results=tuple(row for row in duties.results if row.order == order.id),
        )
    release = f"keepers return the rest, or `escape` does from {utc_time(terms.escape_at)}"
    if not any(order.balance.owner):
        state, detail = "no_duty", "NOBODY IS ON DUTY: the chain shows no lock of this order"
    elif order.balance.is_rest_unpaid:
        state, detail = "unpaid", "the rest of the lock is not paid out yet; `escape` pays it out"
    elif order.balance.closed:
        state, detail = "closed", "the order has ended, and the rest of the lock was returned"
    elif progress.cancelled_at:
        state, detail = "cancelled", f"the order is cancelled; {release}"
    elif now >= terms.until:
        state, detail = "ended", f"NOBODY IS ON DUTY: the order has ended; {release}"
    elif terms.budget - progress.filled < terms.minimum and not progress.held:
        state, detail = "spent", "NOBODY IS ON DUTY: the budget is spent; cancel, and lock anew"
    elif isinstance(duties, str):
        state, detail = "unknown", f"IT IS UNKNOWN WHETHER ANYBODY IS ON DUTY: {duties}"
    elif not order.duties:
        state = "no_duty"
        detail = "NOBODY IS ON DUTY: the lock is not final yet, or no keeper bids for these terms"
    elif now < order.duties[0].start:
        state, detail = "no_duty", f"NOBODY IS ON DUTY before {utc_time(order.duties[0].start)}"
    else:
        duty = order.duties[0]
        name = keeper_name(read_bytes(duty.keeper, 20))
        state, detail = "on_duty", f"{name} is on duty until {utc_time(duty.end)}"
    order = replace(order, state=state, detail=detail)
    if progress.held and not order.is_active:  # an active order's next rescue uses them
        held = "the contract holds tokens that the venue refused; `cancel` pays them out"
        order = replace(order, warnings=(*order.warnings, held))
    if not order.is_active:
        return order
    warnings = list(order.warnings)
    if isinstance(duties, Duties) and now - duties.time > STALE_S:
        warnings.append(
            f"the keepers have sealed nothing since {utc_time(duties.time)}: rescues continue,"
            " but no duty is renewed"
        )
    if progress.open_amount(now) and now > progress.requested_at + terms.window:
        warnings.append(f"the request of {utc_time(progress.requested_at)} is late and unfilled")
    elif order.loan is not None and order.loan.health_ppm < terms.below_ppm:
        warnings.append("the loan is below the trigger now")
    if order.loan is not None and order.loan.whole_debt and not order.loan.debt:
        warnings.append("the loan has no debt in the order's token, so no rescue can repay it")
    if order.duties and order.duties[-1].end < min(terms.until, now + RENEWAL_S // 2):
        warnings.append(f"no keeper has taken the duty from {utc_time(order.duties[-1].end)}")
    if terms.until - now < ENDS_SOON_S:
        warnings.append(f"the order ends at {utc_time(terms.until)}")
    return replace(order, warnings=tuple(warnings))
