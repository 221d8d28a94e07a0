"""The positions that a keeper guards, as its owner sees them, and what it did for them."""

from collections import defaultdict, deque
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from keeper.common.units import PPM
from keeper.guard.position import TokenPosition, after_fall
from keeper.guard.rescue import GuardedAccount, Rescue
from keeper.guard.rescue import RescueState as Stage
from keeper.guard.service import FALLS_PPM, Guard, KnownAccount
from keeper.node.dashboard.accounts import LINE
from keeper.node.dashboard.event_log import DashboardEvent, EventLog
from keeper.node.dashboard.formatting import (
    MOST_HEALTH,
    chain_name,
    count,
    dollars,
    health,
    short,
    title,
)
from keeper.node.monitoring.alerts import Alert, Remedy, Urgency

ENDS = {
    Stage.DONE: (Urgency.FINE, "{who} was rescued"),
    Stage.FAILED: (Urgency.ACT, "A rescue of {who} failed"),
    Stage.TOLD: (Urgency.SOON, "{who} needed a rescue, and the mode allows none"),
}


class GuardDashboard:
    """Accounts and troubles of the guard.

    Args:
        guard: at work.
        diary: where rescues are told.
    """

    title = "My positions"

    def __init__(self, guard: Guard, diary: EventLog) -> None:
        self._guard, self._diary = guard, diary
        self._lines: dict[bytes, deque[tuple[float, int]]] = defaultdict(lambda: deque(maxlen=LINE))
        self._told: set[tuple[bytes, Stage]] = set()
        self._since_ms = diary.since_ms()
        """Until the first look: what ended before was told by an earlier life, and forgotten."""

    # what changes

    def look(self, now: float) -> None:
        """Note how every position stands, and tell the rescues that are new or ended."""
        names = {}
        for ward, seen in self._guard.watched():
            names[ward.key] = ward
            if seen.position is not None:
                self._lines[ward.key].append((now, _bounded(seen.position.health_ppm)))
        for gone in self._lines.keys() - names.keys():
            del self._lines[gone]
        rescues = {(rescue.id, rescue.state): rescue for rescue in self._guard.rescues()}
        for name, rescue in rescues.items():
            ended_ms = (rescue.ended_s or rescue.began_s) * 1000
            if name not in self._told and ended_ms >= self._since_ms:
                self._tell(rescue, names.get(rescue.ward))
        self._told, self._since_ms = set(rescues), 0

    def _tell(self, one: Rescue, ward: GuardedAccount | None) -> None:
        who = short(ward.owner) if ward else "An account"
        account = "0x" + one.ward.hex()
        facts = (("Amount", dollars(one.amount)), ("Health then", health(one.health_ppm)))
        key = f"rescue {one.id.hex()}"
        if one.state is not Stage.TOLD:
            text = f"{who} fell too low; {dollars(one.amount)} are on their way"
            begun = DashboardEvent(
                f"{key} began", Urgency.SOON, text, one.why, account=account, facts=facts
            )
            self._diary.tell(begun, one.began_s * 1000)
        if one.state in ENDS:
            state, text = ENDS[one.state]
            why = f"{one.why}. {one.said}".strip()
            ended = DashboardEvent(
                f"{key} ended", state, text.format(who=who), why, account=account, facts=facts
            )
            self._diary.tell(ended, (one.ended_s or one.began_s) * 1000)

    def troubles(self, now: float) -> Iterator[Alert]:
        """Yield positions in danger that nothing is done for, and those that cannot be read."""
        for ward, seen in self._guard.watched():
            who, at = short(ward.owner), seen.position
            if seen.trouble:
                step = Remedy("See what is known:", "keeper guard list")
                yield Alert("venue", who, f"{who} cannot be read: {seen.trouble}"[:200], (step,))
            if at is None or at.health_ppm >= max(seen.choice.begin_ppm, PPM):
                continue
            if seen.going.acting or seen.going.coming:  # funds that are late or lost help nobody
                continue
            stands = f"the health of {who} is {health(at.health_ppm)}"
            if seen.choice.means is None:
                step = Remedy(
                    "Send what it owes, on any of its chains, to", "0x" + self._guard.account.hex()
                )
                yield Alert("funds", who, f"{stands}; {seen.choice.why}"[:200], (step,))
            elif seen.told is not None:  # what live mode would have done
                step = Remedy("Let it act: under [node] of keeper.toml", 'mode = "live"')
                why = f"{stands}, and its keeper's mode sends nothing"
                yield Alert("floor", who, why, (step,))

    def parts(self, now: float) -> Mapping[str, Mapping[str, Any]]:
        """Return nothing: its accounts are rows of the page."""
        return {}

    def stands(self) -> str:
        """Return how the positions stand while nothing is wrong; nothing where there are none."""
        read = [(seen.position, seen.choice) for _, seen in self._guard.watched() if seen.position]
        low = sum(at.health_ppm < max(choice.begin_ppm, PPM) for at, choice in read)
        if low:
            return f"{count(low, 'position is', 'positions are')} being rescued. "
        return (
            f"{count(len(read), 'position is', 'positions are')} above the floor. " if read else ""
        )

    # rows

    def say(self) -> str:
        """Return how many there are."""
        watched = self._guard.watched()
        if not watched:
            return "None is guarded yet: keeper guard add ACCOUNT"
        return f"{count(len(watched), 'position')} under guard. The lowest health first."

    def find(self, text: str) -> Sequence[str]:
        """Return ids whose owner or venue has this text."""
        wanted = text.strip().lower().partition("…")[0]
        found = [
            (seen.position.health_ppm if seen.position else -1, "0x" + ward.key.hex())
            for ward, seen in self._guard.watched()
            if wanted in f"0x{ward.owner.hex()} {ward.venue.lower()}"
        ]
        return [account for _, account in sorted(found)]

    def row(self, account: str) -> dict[str, Any] | None:
        """Return one position."""
        for ward, seen in self._guard.watched():
            if "0x" + ward.key.hex() == account:
                return self._row(account, ward, seen)
        return None

    def _row(self, account: str, ward: GuardedAccount, seen: KnownAccount) -> dict[str, Any]:
        at, begin = seen.position, max(seen.choice.begin_ppm, PPM)
        now = None if at is None else at.health_ppm
        state, standing = _standing(now, begin)
        last, line = self._diary.last_about(account), self._lines[ward.key]
        passed = max(1, round((line[-1][0] - line[0][0]) / 60)) if line else 1
        falls = [] if now is None else [(fall, after_fall(now, fall)) for fall in FALLS_PPM]
        return {
            "id": account,
            "name": short(ward.owner),
            "where": ward.venue if at is None else f"{ward.venue}, {chain_name(at.at.chain)}",
            "state": state,
            "standing": standing,
            "health_ppm": None if now is None else _bounded(now),
            "floor_ppm": _bounded(begin),
            "target_ppm": _bounded(ward.wish.target_ppm),
            "line": [point for _, point in line] or [0],
            "span": f"last {passed} min",
            "falls": [_fall(fall, then, begin) for fall, then in falls],
            "last": last["text"] if last else None,
            "last_at": last["at"] if last else None,
            "next": ". ".join(filter(None, (seen.choice.why, at.advice if at else ""))),
            "legs": [] if at is None else _legs(at.at.chain, at.collaterals, at.debts),
            "proven": False,
        }


def _bounded(health_ppm: int) -> int:
    return max(0, min(MOST_HEALTH, health_ppm))


def _standing(now: int | None, begin: int) -> tuple[Urgency, str]:
    if now is None:
        return Urgency.UNKNOWN, "not read yet"
    if now >= begin:
        return Urgency.FINE, "above floor"
    return (Urgency.SOON, "below floor") if now >= PPM else (Urgency.ACT, "below 1.00")


def _fall(fall_ppm: int, then_ppm: int, begin: int) -> dict[str, Any]:
    state, then = Urgency.FINE, "fine"
    if then_ppm < begin:
        state, then = Urgency.SOON, "guard acts"
    if then_ppm < PPM:
        state, then = Urgency.ACT, "in danger"
    return {"fall_ppm": fall_ppm, "health_ppm": _bounded(then_ppm), "state": state, "then": then}


def _legs(
    chain: int, held: Sequence[TokenPosition], owed: Sequence[TokenPosition]
) -> list[dict[str, Any]]:
    rows = [(part, "collateral", part.value) for part in held]
    rows += [(part, "debt", -part.value) for part in owed]
    return [
        {
            "id": at,
            "chain": title(chain_name(chain)),
            "venue": what,
            "amount": f"{part.amount / 10**part.decimals:,.4f} {part.symbol}",
            "uusd": value,
        }
        for at, (part, what, value) in enumerate(rows)
    ]
