"""The properties of a committee's life. Keys, fines and payments are read from chains and disks.

Key      every chain has the same key, whose record some home or backup holds; no keeper exits
Fine     no keeper loses bond, unless it was down while a liquidation was open
Payment  each withdrawal is paid once, and the stop and the liquidation are executed
Spare    when all keepers are green, seals continue without one more member
Advice   once the operators have followed the alerts, only those of a lasting cause remain
Reason   a final withdrawal that waits has a reason in `account show` and on a member
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from keeper.contracts import artifact
from keeper.devnet.cluster import KeeperProcess
from p2p.frost.transcript import Recovery
from tests.support.committee_lives.network import CHAINS, CommitteeNetwork, until
from tests.support.committee_lives.operators import Operators
from tests.support.committee_lives.traders import Traders
from tests.support.faults import clock
from tests.support.virtual_devnet.planned import HUB

ADVICE_S, PAYMENT_S, REASON_S = 150, 60, 90
"""How long keepers may run before they must be calm, have paid, and have named a reason."""
LASTING = frozenset(
    {
        *("logs_unconfirmed", "unproven", "little_disk", "chain_waits"),  # the rig's machine
        *("leaving", "stolen", "breaker", "behind"),  # only time ends them
    }
)


@dataclass
class LifeOutcome:
    """What happened in one life. A violation begins with the name of its property."""

    seed: int
    violations: list[str] = field(default_factory=list)
    events: list[str] = field(default_factory=list)
    cpu_s: float = 0.0
    spares_tested: int = 0
    advice_followed: int = 0
    withdrawals: int = 0
    reasons_shown: int = 0
    seal_delays_s: list[float] = field(default_factory=list)
    codes: list[str] = field(default_factory=list)
    """The reasons and notes that /readyz has shown."""
    contract_events: list[str] = field(default_factory=list)


class LifeEnded(Exception):
    """A violation has left nothing to check."""


class Checker:
    """Checks one life, and records its violations."""

    def __init__(
        self,
        net: CommitteeNetwork,
        operators: Operators,
        traders: Traders,
        outcome: LifeOutcome,
        note: Callable[[str], None],
    ) -> None:
        self._net, self._operators, self._traders = net, operators, traders
        self._outcome, self._note = outcome, note
        self._excused = set[int]()
        self._served_at = 0.0

    def fail(self, violation: str) -> None:
        self._outcome.violations.append(violation)
        self._note(violation[:500])

    async def pages(self) -> dict[int, dict[str, Any]]:
        """Return /readyz of each running keeper."""
        for keeper in self._net.keepers:
            if keeper.process is not None and keeper.process.poll() == 1:
                cause = " ".join((keeper.home / "keeper.log").read_text()[-1_500:].split())
                self.fail(f"Key: keeper {keeper.index} has exited: {cause}")
                raise LifeEnded
        absent = {"ready": False, "reasons": [{"code": "no_answer", "text": ""}], "notes": []}
        pages = {keeper.index: await keeper.ready() or absent for keeper in self._net.running}
        seen = {code for page in pages.values() for code in _problems(page)}
        self._outcome.codes = sorted(seen.union(self._outcome.codes) - {"no_answer"})
        return pages

    async def recover(self, *touched: KeeperProcess, seconds: float = ADVICE_S) -> None:
        """Let the operators follow the advice until the keepers are calm.

        At the first moment at which all are green, a member outside `touched` is stopped.
        """
        is_tested, left = not touched, dict[str, str]()

        async def is_calm() -> bool:
            nonlocal is_tested, left
            pages = await self.pages()
            if not is_tested and all(map(_is_green, pages.values())):
                is_tested = True
                await self._test_spare(touched)
                pages = await self.pages()
            lasting = LASTING | (set() if await self._traders.is_paid() else {"overdue_work"})
            left = {
                f"keeper {index}, {code}": text
                for index, page in pages.items()
                for code, text in _problems(page).items()
                if code not in lasting and not code.startswith("wait_")
            }
            await self._operators.attend()
            return not left

        if not await until(is_calm, seconds):
            self.fail(f"Advice: it has not ended {left}")
            await self.check_key()
            raise LifeEnded

    async def _test_spare(self, touched: Sequence[KeeperProcess]) -> None:
        members = await self._net.seated()
        spared = [member for member in members if member not in touched] or members
        victim = spared[(self._outcome.seed + self._outcome.spares_tested) % len(spared)]
        others = [member for member in members if member is not victim]
        self._outcome.spares_tested += 1
        await self._net.stop(victim)
        # The first seal may have been made before the stop.
        if not (await self._net.seals(others) and await self._net.seals(others)):
            self.fail(f"Spare: all were green, and no view is sealed without keeper {victim.index}")
        await self.pages()
        await victim.start()

    async def check_requests(self) -> None:
        """Wait for the stop, the liquidation and a final withdrawal, or else for its reason."""
        traders = self._traders

        async def is_served() -> bool:
            await self.pages()
            await self._net.report_price(self._net.price_usd)  # a stop closes at a later price
            return not await traders.unserved()

        async def is_explained() -> bool:
            codes = {code for page in (await self.pages()).values() for code in _problems(page)}
            is_named = "overdue_work" in codes and bool(await traders.shown_reason())
            self._outcome.reasons_shown += is_named
            return is_named or await traders.is_paid()

        if traders.crashed_at and not self._served_at:
            if not await until(is_served, 2 * PAYMENT_S):
                self.fail(
                    f"Payment: {await traders.unserved()} did not happen: {await self.pages()}"
                )
            self._served_at = clock.now()
            stops = self._net.stopped_at.items()
            self._excused = {index for index, at in stops if at >= traders.crashed_at}
        if clock.now() < traders.final_at or await is_explained():
            return
        if not await until(is_explained, PAYMENT_S + REASON_S, every_s=4):
            shown = await traders.shown_reason() or "no reason"
            self.fail(f"Reason: a final withdrawal waits with {shown}: {await self.pages()}")

    async def check_key(self) -> None:
        """Check that the chains have one key, and that somebody can derive its shares."""
        installed = {
            (log["topics"][1], log["data"][2:66])
            for chain in CHAINS
            for log in self._net.events(chain, "Committee", "EpochInstalled")[-1:]
        }
        held = {
            Recovery.decode(path.read_bytes()).public_key().raw[1:].hex()
            for folder in (one.home for one in self._net.keepers)
            for path in folder.glob("keys/recovery-*.bin")
        }
        if len(installed) > 1:
            self.fail(f"Key: the chains have different keys: {installed}")
        if lost := {key for _, key in installed} - held:
            self.fail(f"Key: no home has the record of the installed key {lost}")

    async def finish(self) -> None:
        """Check the keys, the fines and the payments at the end of a life."""
        net = self._net
        await self.check_key()
        for log in net.events(HUB, "Bonds", "Slashed"):
            (keeper,) = net.keepers_at(["0x" + log["topics"][1][26:]])
            if keeper.index not in self._excused:
                self.fail(f"Fine: keeper {keeper.index} has lost {int(log['data'][:66], 16)} wei")
        if unpaid := await self._traders.unpaid_usd():
            self.fail(f"Payment: ${unpaid} of the withdrawals are unpaid")
        self._outcome.contract_events = [
            f"{contract}.{entry['name']}"
            for contract in ("Committee", "Bonds")
            for entry in artifact(contract).abi
            if entry["type"] == "event" and net.events(HUB, contract, entry["name"])
        ]


def _problems(page: dict[str, Any]) -> dict[str, str]:
    return {row["code"]: row["text"] for row in (*page["reasons"], *page["notes"])}


def _is_green(page: dict[str, Any]) -> bool:
    return bool(page["ready"]) and "last_spare" not in _problems(page)
