"""The lives of bonds in the campaign: keepers add to theirs, leave, withdraw, or vote twice.

The invariant "bonds": a keeper that leaves gets exactly what it has posted, and only after the
unbonding time. One that votes twice loses all, of which the reporter gets its share. Neither keeps
a seat. A member that signs a false head loses all that it has posted in final blocks, and one that
misses three turns is jailed for a time. The contract always holds the bonds, the claims and the
insurance's share, and no more.
"""

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from keeper.common.hashing import keccak, type_hash
from keeper.common.units import PPM
from keeper.contracts.records.bonds import bonds
from keeper.snapshot.committee.approvals import admission
from p2p.identity import peer_id_of
from tests.support.campaign.chains import HOUR
from tests.support.campaign.committee import FOUNDER_BOND, FOUNDERS
from tests.support.campaign.invariants import require
from tests.support.contracts import ETHER, compact, signed_head, vote_digest

if TYPE_CHECKING:
    from tests.support.campaign.moves import Campaign

CLAIMABLE = type_hash("Claimable(address,uint256)")
MAX_KEEPERS = 4
"""In one run. More would make its views slow."""
NOTARIZE = 1
STEPS = ("join", "post", "leave", "vote twice", "sign a false head", "miss turns")
STATUS, UNTIL, ACTIVE, JAILED = 4, 2, 1, 3
"""Two positions in a stake of `Bonds`, and two of its statuses."""
ROTATION_S = (1_800, *[30] * 6, *[1_800] * 8)
"""Pauses that let a bond become final, a ceremony succeed, and the timelock pass."""
SLASHED_S = 3 * HOUR
MAX_MISSES = 9
"""One of four founders has missed three turns by then."""


class Bonds:
    def __init__(self, run: Campaign) -> None:
        self.run, self.hub = run, run.chains[0].env
        self.posted: dict[str, int] = {}
        """Keeper → the wei that it has posted, while it is active."""
        self.leaving: dict[str, tuple[int, int]] = {}
        """Keeper → its bond, and the end of its unbonding."""
        self.ended: dict[str, int] = {}
        """Keeper → the epoch in which it has left or was slashed."""
        self._claimants: set[bytes] = set()

    def observe(self, at: int, topics: Sequence[bytes], data: bytes) -> None:
        """Follow one log of a chain."""
        if topics[0] == CLAIMABLE:
            self._claimants.add(topics[1][12:])

    def move(self, at: int, actor: str, step: str = "") -> None:
        """Take one of the `STEPS` with some keeper, and pay out all that is due."""
        run, draw = self.run, self.run.random
        if run.chains[0].halted:
            return
        step = step or draw.choice(STEPS)
        if step == "miss turns":
            self._miss_turns(at, actor)
        elif step == "join" or not self.posted:
            self._join()
        elif step == "post":
            name = draw.choice(list(self.posted))
            self._call("post", self.hub.actor(name), value=ETHER)
            self._call("register_peer", peer_id_of(draw.randbytes(32)), sender=name)
            self.posted[name] += ETHER
        elif step == "leave":
            self._leave(draw.choice(list(self.posted)))
        elif step == "sign a false head":
            self._sign_false_head(at)
        else:
            self._vote_twice(draw.choice(list(self.posted)))
        for name in FOUNDERS:
            run.send(0, "Bonds", "unjail", self.hub.actor(name), sender="admin")
        self._pay_out()
        self._check()

    def _call(
        self, function: str, *args: object, sender: str | bytes = "anyone", value: int = 0
    ) -> None:
        receipt = self.hub.call("Bonds", function, *args, sender=sender, value=value)
        self.run.chains[0].index(receipt.logs)

    def _join(self) -> None:
        if (number := self.run.counts["passing keepers"]) < MAX_KEEPERS:
            self.run.counts["passing keepers"] += 1
            name = f"passing keeper {number}"
            self.posted[name] = self.run.random.choice([1, 200]) * ETHER
            self.run.chains[0].index(self.run.council.join(self.hub, name, self.posted[name]))

    def _leave(self, name: str) -> None:
        _, unbonding_s, *_ = self.hub.call("Bonds", "parameters").values
        self._call("leave", self.hub.actor(name), sender="admin")
        self.leaving[name] = self.posted.pop(name), self.hub.now + unbonding_s
        self.ended[name] = self.run.council.epoch

    def _vote_twice(self, name: str) -> None:
        council, hub = self.run.council, self.hub
        place = council.epoch, council.configs[council.epoch]
        votes = [
            (NOTARIZE, block, compact(hub.key(name), vote_digest(*place, NOTARIZE, 7, block)))
            for block in (keccak(b"one block"), keccak(b"another block"))
        ]
        before = hub.balance(hub.actor("reporter"))
        self._call("slash_conflict", *place, 7, *votes, sender="reporter")
        reward = hub.balance(hub.actor("reporter")) - before
        due = self.posted.pop(name) * hub.call("Bonds", "parameters").values[4] // PPM
        require(reward == due, "bonds", f"the reporter got {reward} of {due}")
        require(not self._stake(hub.actor(name)), "bonds", f"{name} has kept a bond")
        self.ended[name] = council.epoch
        self.run.counts["slashed"] += 1

    def _sign_false_head(self, at: int) -> None:
        """Seat a keeper, and report its false head. A disturbance may prevent the penalty."""
        run, council, env = self.run, self.run.council, self.run.chains[at].env
        name = next(iter(self.posted))
        if name not in council.names:
            run.approvals.add(admission(self.hub.actor(name)))
            if (missing := FOUNDER_BOND - self.posted[name]) > 0:
                self._call("post", self.hub.actor(name), sender=name, value=missing)
                self.posted[name] += missing
            for seconds in ROTATION_S:
                run.let_pass(seconds)
        place = council.epoch, council.configs[council.epoch]
        evidence = signed_head(env, env.block - 1, keccak(name.encode()), name, *place)
        reports = [("Committee", "accuse_head"), ("Bonds", "slash_head")]
        if run.send(at, *run.random.choice(reports[: 2 - at]), *evidence):
            return  # the keeper has no seat yet, or the chain lacks this epoch
        del self.posted[name]
        keeper, since = self.hub.actor(name), run.now
        not_final = max(0, self._stake(keeper) - self._final_stake(keeper))
        while self._stake(keeper) > not_final and run.now <= since + SLASHED_S:
            run.let_pass(600)
        if self._stake(keeper) > not_final:
            require(
                run.calm_since >= since, "bonds", f"{name} has kept its bond after a false head"
            )
        else:
            run.counts["false heads"] += 1

    def _miss_turns(self, at: int, actor: str) -> None:
        """Let founders miss their turns until one is jailed, once in a run, and unjail it."""
        run, hub = self.run, self.hub

        def stake(name: str) -> Sequence[int]:
            return tuple(hub.call("Bonds", "stake", hub.actor(name)).value)

        for _ in range(0 if run.counts["unjailed"] else MAX_MISSES):
            run.orders.move(at, actor, "miss")
            for name in (name for name in FOUNDERS if stake(name)[STATUS] == JAILED):
                unjail = partial(run.send, 0, "Bonds", "unjail", hub.actor(name), sender="admin")
                if (left_s := stake(name)[UNTIL] - hub.now) > 0:
                    require(bool(unjail()), "bonds", f"{name} has left its jail early")
                    run.let_pass(left_s + 12)
                refused = unjail()
                require(stake(name)[STATUS] == ACTIVE, "bonds", f"{name} stays jailed: {refused}")
                run.counts["unjailed"] += 1
                return

    def _pay_out(self) -> None:
        run, hub = self.run, self.hub
        for name, (bond, until) in list(self.leaving.items()):
            receiver = keccak(name.encode())[:20]
            run.send(0, "Bonds", "withdraw", hub.actor(name), receiver, sender="admin")
            paid, due = hub.balance(receiver), bond if hub.now >= until else 0
            require(paid == due, "bonds", f"{name} got {paid} of {due}")
            if paid:
                del self.leaving[name]
                run.counts["unbonded"] += 1
        for claimant in sorted(self._claimants):
            if due := hub.call("Bonds", "claimable", claimant).value:
                before = hub.balance(claimant)
                self._call("claim", claimant, sender=claimant)
                paid = hub.balance(claimant) - before
                require(paid == due, "bonds", f"a claim has paid {paid} of {due}")
        run.send(0, "Bonds", "sweep")

    def _check(self) -> None:
        council = self.run.council
        held = self.hub.balance(self.hub.at["Bonds"])
        total = sum(map(self._stake, council.bonded))
        require(held == total, "bonds", f"the contract holds {held} for bonds of {total}")
        for name, epoch in self.ended.items():
            # The next committee may have been selected already.
            is_seated = name in council.names and council.epoch > epoch + 1
            require(not is_seated, "seats", f"{name} has a seat without an active bond")

    def _final_stake(self, keeper: bytes) -> int:
        spec = self.run.chains[0].spec
        table = self.run.at(self.run.snapshot.cut[spec.id])
        assert table is not None
        return bonds(spec, table)[keeper].amount

    def _stake(self, keeper: bytes) -> int:
        return int(self.hub.call("Bonds", "stake", keeper).value[0])
