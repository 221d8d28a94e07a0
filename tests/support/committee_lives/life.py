"""Play the events of a committee's life."""

import random
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from itertools import count

import trio

from keeper.contracts import encode_call
from keeper.devnet import launch
from keeper.devnet.cluster import KeeperProcess
from keeper.snapshot.archive import Archive
from keeper.snapshot.committee.rotation import is_closed
from keeper.snapshot.types import Snapshot
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from p2p.frost.ceremony import Ceremony
from tests.support.committee_lives.checker import Checker, LifeEnded, LifeOutcome
from tests.support.committee_lives.network import CHAINS, CommitteeNetwork, until
from tests.support.committee_lives.operators import Operators
from tests.support.committee_lives.plan import Mishap, Plan
from tests.support.committee_lives.traders import Traders
from tests.support.faults import clock
from tests.support.virtual_devnet.planned import ADMIN, DAY_S, HOUR_S, HUB

POOL_USD = 1_000_000
CHANGE_S = 150
"""The running time in which members must propose or activate a committee change."""
NEW_KEY_S = 60
"""The running time in which members that have resumed would generate and propose a key."""
MAX_CEREMONIES = 2
"""The first ceremony may wait for a lost keeper, which is then barred from the second."""
SEAL_DELAY_GOAL_S = 60
UPGRADE_GAP_S = 10
CEREMONY_MESSAGES = 12
"""A member of four receives at least this many messages in a ceremony."""
_ACTIVATE = encode_call("Committee", "activate", [])[:4]


class Life:
    """One life. Each event ends with calm keepers, and with the traders served or informed."""

    def __init__(self, plan: Plan, net: CommitteeNetwork, outcome: LifeOutcome) -> None:
        self._plan, self._net, self._outcome = plan, net, outcome
        self._chance = random.Random(f"life {plan.seed}")
        self._operators, self._traders = Operators(net, self._note), Traders(net)
        self._checker = Checker(net, self._operators, self._traders, outcome, self._note)
        self._began, self._is_crash_due = clock.now(), False
        self._mishap = plan.mishap
        self._leavers: list[KeeperProcess] = []

    def _note(self, text: str) -> None:
        self._outcome.events.append(f"{clock.now() - self._began:9,.0f} s  {text}")

    async def run(self) -> None:
        """Play the life, and record its outcome."""
        self._note(str(self._plan))
        with suppress(LifeEnded):
            await self._begin()
            for index, event in enumerate(self._plan.events):
                self._note(event.upper())
                self._is_crash_due = index == self._plan.crash_in
                await getattr(self, event)()
                await self._checker.check_requests()
                await self._operators.back_up(*self._net.running)
            await self._end()
        self._outcome.advice_followed = self._operators.followed

    async def _begin(self) -> None:
        net = self._net
        await self._traders.deposit()
        await net.begin(POOL_USD)
        if self._plan.has_follower:
            await net.pause()
            await net.add_keeper(launch.BOND_WEI // 10)
            await net.proceed()
        await self._operators.back_up(*net.members)
        await self._traders.open()
        await self._operators.back_up(*net.running)
        if net.outdated:
            await self._upgrade()

    async def _upgrade(self) -> None:
        """Upgrade all keepers within minutes, as docs/how-to/upgrade.md says."""
        keepers = self._net.running
        for keeper in self._chance.sample(keepers, len(keepers)):
            await self._operators.upgrade(keeper)
            await trio.sleep(UPGRADE_GAP_S)
        await self._checker.recover()

    async def _end(self) -> None:
        """Wait out every block on withdrawals, and pay out the leavers."""
        net = self._net
        self._note("END")
        for seconds in (0, 0, HOUR_S, 7 * DAY_S, 0):
            await self._pass(seconds)
            if await until(self._traders.is_paid, 24):
                break
        await self._checker.recover()
        await net.stop(*net.running)
        if self._leavers:
            await net.pass_time(14 * DAY_S)
        for keeper in self._leavers:
            receiver = f"--to 0x{net.owner(ADMIN).hex()}"
            await self._operators.run(
                keeper, f"network bond withdraw --admin-key {ADMIN}.key {receiver}"
            )
        await self._checker.finish()

    # steps of several events

    async def _pass(self, seconds: float = 0) -> None:
        await self._net.pass_time(seconds)
        await self._net.seals(self._net.running)

    async def _withdraw(self) -> bool:
        is_new = await self._traders.withdraw()
        self._outcome.withdrawals += is_new
        return is_new

    async def _crash_if_due(self) -> None:
        if self._is_crash_due:
            self._note("the price falls")
            self._is_crash_due = False
            await self._traders.crash()

    async def _some_members(self, number: int) -> list[KeeperProcess]:
        members = await self._net.seated()
        self._chance.shuffle(members)
        return members[:number]

    async def _restart_killed(self, victims: Sequence[KeeperProcess], down_s: float) -> bool:
        """Wait until the victims are dead, start them again later, and return whether all died."""

        async def are_dead() -> bool:
            return not any(victim in self._net.running for victim in victims)

        has_struck = await until(are_dead, CHANGE_S, every_s=1)
        self._note(f"killed {[victim.index for victim in victims]}: {has_struck}")
        await self._net.stop(*victims)
        await trio.sleep(down_s)
        await self._checker.pages()
        await self._net.start(*victims)
        return has_struck

    async def _restore(self, keeper: KeeperProcess, *, is_oldest: bool = False) -> None:
        """Return one keeper to a backup, a disk snapshot or its operator key."""
        operators = self._operators
        sources = self._chance.choice((operators.backups, operators.snapshots))[keeper.index]
        source = sources[0] if is_oldest else self._chance.choice([*sources, None])
        await self._net.stop(keeper)
        await operators.restore(keeper, source)
        await keeper.start()

    async def _restore_all(
        self, keepers: Sequence[KeeperProcess], moments: dict[int, int], down_s: float
    ) -> None:
        """Stop keepers, and return them to their backups with these indexes."""
        await self._net.stop(*keepers)
        await self._net.pass_time(down_s)
        for keeper in keepers:
            backups = self._operators.backups[keeper.index]
            await self._operators.restore(keeper, backups[moments[keeper.index]])

    # committee changes

    async def join(self) -> None:
        """A fifth keeper takes a seat."""
        await self._change(await self._newcomer())

    async def replace(self) -> None:
        """A member leaves, and a newcomer takes its seat."""
        await self._net.pause()
        await self._leave(self._chance.choice(await self._net.seated()))
        await self._change(await self._newcomer())

    async def leave(self) -> None:
        """A fifth keeper takes a seat, and then a founder leaves without a successor."""
        self._is_crash_due, is_due = False, self._is_crash_due
        await self.join()
        self._is_crash_due = is_due
        await self._net.pause()
        await self._leave(self._chance.choice(self._net.members))
        await self._change(None)

    async def _newcomer(self) -> KeeperProcess:
        await self._net.pause()
        keeper = await self._net.add_keeper(launch.BOND_WEI // 2)
        await self._operators.run(keeper, f"network bond post --amount {launch.BOND_WEI / 2e18}")
        assert keeper.keys is not None
        for member in await self._net.seated():
            await self._operators.run(
                member, f"network approve member 0x{keeper.keys.address.hex()}"
            )
        return keeper

    async def _leave(self, keeper: KeeperProcess) -> None:
        self._leavers.append(keeper)
        if not await self._operators.leave(keeper):
            await self._net.stop(keeper)

    async def _change(self, newcomer: KeeperProcess | None) -> None:
        net, operators = self._net, self._operators
        mishap, self._mishap = self._mishap, None
        self._note(f"a committee change, with the mishap: {mishap}")
        await operators.back_up(*net.paused)
        before = {index: len(backups) - 1 for index, backups in operators.backups.items()}
        await self._pass()
        victims = await self._some_members(1) if mishap else []
        if mishap is Mishap.KILL_IN_CEREMONY:
            messages, fatal = count(1), self._chance.randint(1, CEREMONY_MESSAGES)
            with net.killing(victims, (Ceremony, "receive"), lambda *_: next(messages) == fatal):
                await self._restart_killed(victims, self._chance.choice((2, 20)))
        await self._await_change(is_pending=True)
        await self._checker.recover()
        if mishap is Mishap.ONE_RESTORES:
            await self._restore(victims[0])
            await self._checker.recover(*victims)
        elif mishap is Mishap.NEWCOMER_LEAVES and newcomer:
            await self._leave(newcomer)
        elif mishap is Mishap.ALL_RESTORE_LATE and self._plan.is_harder:
            await self._activate_on_hub(before)
        elif mishap is Mishap.ALL_RESTORE and self._plan.is_harder and newcomer:
            await self._lose_newcomer(newcomer, before)
        elif mishap in (Mishap.ALL_RESTORE, Mishap.ALL_RESTORE_LATE):
            await self._forget_ceremony(before, is_activated=mishap is Mishap.ALL_RESTORE_LATE)
        await self._hand_over(victims if mishap is Mishap.KILL_IN_HANDOVER else [])

    async def _forget_ceremony(self, before: dict[int, int], *, is_activated: bool) -> None:
        """All return to backups from before the ceremony, after the timelock has ended."""
        net, keepers = self._net, self._net.running
        await self._restore_all(keepers, before, 2 * DAY_S)
        if is_activated:
            await net.activate_as_outsider([one for one in keepers if one not in self._leavers])
            await net.pass_time()
        else:
            self._operators.mislay_backups(before)
        await net.start(*keepers)
        if is_activated:
            await self._checker.recover(seconds=2 * CHANGE_S)
            return

        async def has_new_key() -> bool:
            await self._checker.pages()
            await self._operators.attend()
            statuses = [await keeper.status() or {} for keeper in net.running]
            return any((one.get("next_committee") or {}).get("ceremony") for one in statuses)

        await until(has_new_key, CHANGE_S, every_s=1)
        await net.mine_first(_ACTIVATE, 30)
        await self._checker.check_key()
        if any(text.startswith("Key") for text in self._outcome.violations):
            raise LifeEnded

        async def is_replaced() -> bool:
            ready_at: list[int] = [await net.read(at, "Committee", "ready_at") for at in CHAINS]
            return min(ready_at) > clock.now()

        await until(is_replaced, CHANGE_S)
        await self._pass()
        await self._checker.recover()

    async def _resume(self) -> None:
        """Follow the advice until views are sealed again, and then long enough for a ceremony."""

        async def seals() -> bool:
            await self._checker.pages()
            await self._operators.attend()
            return await self._net.seals(self._net.running, 6)

        await until(seals, CHANGE_S, every_s=1)
        await trio.sleep(NEW_KEY_S)

    async def _pending_keys(self) -> list[int]:
        return [(await self._net.read(chain, "Committee", "pending"))[1] for chain in CHAINS]

    async def _activate_on_hub(self, before: dict[int, int]) -> None:
        """An outsider activates a forgotten key on the hub, and its record is found only later."""
        net, keepers = self._net, self._net.running
        await self._restore_all(keepers, before, 2 * DAY_S)
        await net.activate_as_outsider([one for one in keepers if one not in self._leavers], [HUB])
        await net.pass_time()
        later, pending = self._operators.mislay_backups(before), await self._pending_keys()
        await net.start(*keepers)
        await self._resume()
        if await self._pending_keys() != pending:
            self._checker.fail("Key: the members have replaced or activated a key without a record")
            raise LifeEnded
        if any(page["ready"] for page in (await self._checker.pages()).values()):
            self._checker.fail("Spare: a keeper is ready, although the change cannot be completed")
        for index, backups in later.items():
            self._operators.backups[index] += backups
        await self._checker.recover()

    async def _lose_newcomer(self, newcomer: KeeperProcess, before: dict[int, int]) -> None:
        """The others forget the ceremony, and have only the advice on replacing its key."""
        net = self._net
        await net.stop(newcomer)
        keepers, (lost, *_) = net.running, await self._pending_keys()
        await self._restore_all(keepers, before, HOUR_S)
        self._operators.mislay_backups(before)
        await net.start(*keepers)
        await self._resume()

        async def is_replaced() -> bool:
            await self._checker.pages()
            return lost not in await self._pending_keys()

        if await self._operators.are_advised("bond and run another keeper"):
            self._note("the operators bond another keeper")
            await self._operators.back_up(await self._newcomer())
        for _ in range(MAX_CEREMONIES):
            await self._pass()  # a ceremony that lacks a keeper times out meanwhile
            if await until(is_replaced, CHANGE_S):
                break
        else:
            self._checker.fail(f"Advice: the lost key stays: {await self._checker.pages()}")
            raise LifeEnded
        await self._leave(newcomer)
        await self._pass()
        await self._checker.recover()

    async def _await_change(self, *, is_pending: bool) -> None:
        async def holds() -> bool:
            await self._checker.pages()
            return set(await self._net.is_change_pending()) == {is_pending}

        if not await until(holds, CHANGE_S):
            step = "proposed" if is_pending else "activated"
            self._checker.fail(f"Key: no change was {step}: {await self._checker.pages()}")
            raise LifeEnded

    async def _hand_over(self, victims: Sequence[KeeperProcess] = ()) -> None:
        """Let the timelock pass. A withdrawal becomes final together with the new committee."""
        net = self._net
        if any(await net.is_change_pending()):
            ready_at = max([await net.read(chain, "Committee", "ready_at") for chain in CHAINS])
            await self._pass(max(0, ready_at - clock.now()))
            await self._await_change(is_pending=False)
        await self._withdraw()
        await net.pass_time()
        with net.killing(victims, (Archive, "add"), _is_last) if victims else nullcontext():
            await self._crash_if_due()
            if victims:
                await self._restart_killed(victims, self._chance.choice((2, 20)))
        members, epoch = await net.seated(), await net.read(HUB, "Committee", "current")

        async def has_begun() -> bool:
            statuses = [await keeper.status() or {} for keeper in net.running]
            return all(status.get("epoch") == epoch for status in statuses)

        await until(has_begun, CHANGE_S)
        await self._checker.check_requests()
        await self._checker.recover(*(victims or members[:1]))
        await net.stop(*(one for one in self._leavers if one not in members))

    # other events

    async def reshare(self) -> None:
        """All members reshare, and one then returns to a home with its old share."""
        members = await self._net.seated()
        dealers = sorted(self._chance.sample(range(len(members)), len(members) - 1))
        await self._operators.reshare(",".join(map(str, dealers)))
        await self._withdraw()
        await self._pass()
        await self._restore(victim := self._chance.choice(members), is_oldest=True)
        await self._crash_if_due()
        await self._checker.recover(victim)

    async def restore_one(self) -> None:
        """One member loses its disk just when a withdrawal becomes final."""
        await self._withdraw()
        await self._pass()
        await self._restore(victim := self._chance.choice(await self._net.seated()))
        await self._crash_if_due()
        await self._checker.recover(victim)

    async def restore_all(self) -> None:
        """All keepers return to backups of some earlier moment, and resume."""
        net, keepers = self._net, self._net.running
        oldest = len(self._operators.backups[0])
        age = oldest if self._plan.restores_oldest else self._chance.randint(1, oldest - 1)
        moments = {at: max(0, len(own) - age) for at, own in self._operators.backups.items()}
        await self._withdraw()
        await self._restore_all(keepers, moments, self._chance.choice((0, HOUR_S, DAY_S)))
        await net.start(*keepers)
        await self._checker.recover(*keepers)
        await self._crash_if_due()
        await self._checker.check_requests()
        if "stolen" in str(await self._checker.pages()):
            self._note("the key is replaced")
            await self._await_change(is_pending=True)
            await self._checker.recover()
            await self._hand_over()

    async def kill_before_seal(self) -> None:
        """Two members are killed after the view that releases a withdrawal, before its seal."""
        net, victims = self._net, await self._some_members(2)
        if not await self._withdraw():
            await self.restore_one()
            return
        await net.pass_time()
        with net.killing(victims, (Archive, "add"), _has_release):
            has_struck = await self._restart_killed(victims, self._chance.choice((2, 30)))
        started_at = clock.now()
        if has_struck and not await self._traders.is_paid():
            for _ in range(8):
                if await until(self._traders.is_paid, SEAL_DELAY_GOAL_S, every_s=1):
                    break
                await net.pass_time()
            self._outcome.seal_delays_s.append(clock.now() - started_at)
        await self._crash_if_due()
        await self._checker.recover(*victims)

    async def empty_accounts(self) -> None:
        """Two sending accounts of one member run out of gas."""
        (victim,) = await self._some_members(1)
        assert victim.keys is not None
        await self._withdraw()
        chain = self._net.chains[self._chance.choice(CHAINS)]
        for role in (SenderRole.URGENT, SenderRole.SETTLEMENT):
            chain.set_balance(role_address(victim.keys.operator, role), 0)
        await self._pass()
        await self._checker.recover(victim)
        await self._crash_if_due()


def _is_last(_digest: bytes, snapshot: Snapshot, _now_ms: int) -> bool:
    return is_closed(snapshot.header.epoch, snapshot.state)


def _has_release(_digest: bytes, snapshot: Snapshot, _now_ms: int) -> bool:
    return any(decision.kind == "Release" for decision in snapshot.decisions)
