"""A committee hands over: called by bonds, sealed by the old key, activated by real contracts."""

from collections.abc import Iterator
from dataclasses import replace
from types import SimpleNamespace

import pytest
from eth_abi.abi import encode

from keeper.chain.index.observation import NextKey
from keeper.chain.index.table import IndexedLog
from keeper.contracts.records.bonds import BOND, PEER
from keeper.contracts.records.committee import (
    committee_of,
    last_moment,
    registered_as,
    registered_committee,
    rule_set_of,
)
from keeper.devnet.deploy import Delays
from keeper.settings.parameters.devnet import ROTATION
from keeper.snapshot import governance
from keeper.snapshot.decisions import Decision
from keeper.snapshot.rotation import CommitteeRule, Rotation, _missing, is_closed, of_book
from keeper.snapshot.settlement.flow import FlowRule
from p2p.identity import peer_id_of
from p2p.types import Committee, Member
from tests.support.contracts import EPOCH, Reverted, World, hexed, make_seal
from tests.support.flow_net import BREAKER, FIRST, LAG, Net, rolled_back, small_world

BONDS = b"\xb0" * 20
NEWCOMER = bytes([200]) * 20
TIMELOCK = 10


def peer_of(keeper: bytes) -> bytes:
    return peer_id_of(keeper.rjust(32, b"\1"))


def bond(keeper: bytes, amount: int = 100, status: int = 1) -> list[IndexedLog]:
    """Return the records of a bonded keeper with its peer."""
    word = keeper.rjust(32, b"\0")
    return [
        IndexedLog(
            BONDS, (BOND, word), encode(("uint256", "uint256", "uint8"), (amount, 0, status))
        ),
        IndexedLog(BONDS, (PEER, word), encode(("bytes",), (peer_of(keeper),))),
    ]


class Hall(Net):
    """Two chains, bonds on the first; the next key is one whose seals the test can make too."""

    def bonds(self, logs: list[IndexedLog]) -> None:
        self.tables[0] = self.tables[0].apply(logs)

    @property
    def rotation(self) -> Rotation:
        state = of_book(self.snapshot.book)
        assert state is not None
        return state

    @property
    def key(self) -> int:
        return int.from_bytes(self.worlds[0].group.public_key.format()[1:], "big")

    def next_committee(self) -> Committee:
        return self.rotation.next_committee(self.spec)

    def announce(self, rule_set: int, due: int) -> None:
        """Let governance announce rules on the hub, as `keeper parameters announce` does."""
        chains = list(self.spec.chains)
        contracts = dict(chains[0].contracts) | {"Breaker": BREAKER}
        chains[0] = replace(chains[0], contracts=tuple(sorted(contracts.items())))
        self.spec = replace(self.spec, chains=tuple(chains))
        said = encode(("uint64", "bytes"), (self.now, governance.announcement(rule_set, due)))
        self.tables[0] = self.tables[0].apply([IndexedLog(BREAKER, (governance.PROPOSED,), said)])
        self.settle_down()

    @property
    def now(self) -> int:
        return (self.start_ms + self.tick * self.spec.tick_ms) // 1000

    def until_called(self) -> None:
        self.tick += ROTATION.epoch_ticks
        self.settle_down()
        self.tick += ROTATION.settle_ticks
        self.settle_down(1)
        assert self.rotation.in_ceremony(self.tick)

    def wait(self) -> None:
        """Let the timelock pass."""
        for _ in range(TIMELOCK):
            self.mine()

    def activate(self, at: int) -> None:
        members = [hexed(member.address) for member in self.rotation.called]
        self.send(at, "Committee", "activate", members, sender="anyone")

    def hand_over(self) -> None:
        """Go from a called committee to the last snapshot of the epoch."""
        self.named = NextKey(self.next_committee().config, self.key)
        self.settle_down(1)
        for decision in self.changes():
            self.bring(decision)
        self.wait()
        for at in range(len(self.worlds)):
            self.activate(at)
        self.mine(LAG + 1)
        self.view()
        assert is_closed(self.epoch, self.snapshot.book)

    def believes(self, at: int) -> bool:
        """Return whether a chain takes the seal of the newest view."""
        made = make_seal(self.worlds[0].group, self.epoch, self.number, self.snapshot.root)
        return bool(self.worlds[at].call("Committee", "verify_seal", *made).value)

    def changes(self) -> list[Decision]:
        return [one for one in self.outstanding() if one.kind == "CommitteeChange"]


@pytest.fixture(scope="module")
def deployed() -> list[World]:
    return [small_world(FIRST + at) for at in range(2)]


def hall_of(worlds: list[World]) -> Hall:
    """Return a network whose four members are bonded."""
    net = Hall(worlds, (FlowRule(), CommitteeRule()))
    chains = list(net.spec.chains)
    chains[0] = replace(
        chains[0], contracts=tuple(sorted((*chains[0].contracts, ("Bonds", BONDS))))
    )
    net.spec = replace(net.spec, chains=tuple(chains))
    net.is_last = lambda book: is_closed(net.epoch, book)
    net.bonds([log for keeper in net.members for log in bond(keeper)])
    net.settle_down()
    return net


@pytest.fixture
def hall(deployed: list[World]) -> Iterator[Hall]:
    with rolled_back(deployed):
        yield hall_of(deployed)


def test_bonds_as_they_are_call_nobody(hall: Hall) -> None:
    hall.tick += ROTATION.epoch_ticks + ROTATION.settle_ticks
    hall.settle_down()
    assert hall.rotation.called == ()


def test_a_newcomer_is_seated_by_the_old_key_on_every_chain(hall: Hall) -> None:
    hall.bonds(bond(NEWCOMER))
    hall.settle_down()
    assert hall.rotation.called == (), "an epoch lasts a while"
    hall.until_called()
    assert hall.rotation.called == tuple(
        Member(keeper, peer_of(keeper)) for keeper in sorted((*hall.members, NEWCOMER))
    )
    assert hall.changes() == [], "no key is named yet"
    hall.hand_over()
    tables = {c.id: t for c, t in zip(hall.spec.chains, hall.tables, strict=True)}
    epoch = registered_as(hall.spec, tables, EPOCH + 1)
    assert epoch is not None
    assert epoch.members == tuple(sorted((*hall.members, NEWCOMER)))
    assert (epoch.group_key, epoch.config) == (hall.key, hall.next_committee().config)
    for at, chain in enumerate(hall.spec.chains):
        assert hall.worlds[at].call("Committee", "current").value == EPOCH + 1
        end = last_moment(chain, hall.tables[at], EPOCH)
        assert end is not None
        assert end > hall.worlds[at].now


def test_a_change_needs_its_timelock_and_the_members_it_was_sealed_for(hall: Hall) -> None:
    hall.bonds(bond(NEWCOMER))
    hall.until_called()
    hall.named = NextKey(hall.next_committee().config, hall.key)
    hall.settle_down(1)
    for decision in hall.changes():
        hall.bring(decision)
    with pytest.raises(Reverted, match="timelocked"):
        hall.activate(0)
    hall.wait()
    others = [hexed(member) for member in hall.members]
    with pytest.raises(Reverted, match="other members"):
        hall.send(0, "Committee", "activate", others, sender="anyone")
    hall.activate(0)
    hall.mine(LAG + 1)
    hall.view()
    assert not hall.rotation.closed, "one chain is not all"
    hall.activate(1)
    hall.mine(LAG + 1)
    hall.view()
    assert hall.rotation.closed


@pytest.mark.parametrize("grace", [Delays().grace, 100], ids=["now", "as in 0.1.0"])
def test_a_chain_that_stands_still_takes_no_working_seal_from_the_others(grace: int) -> None:
    """One chain halts in the middle of a change; the others go on for days with the old key."""
    hall = hall_of([small_world(FIRST + at, grace) for at in range(2)])
    hall.bonds(bond(NEWCOMER))
    hall.until_called()
    hall.named = NextKey(hall.next_committee().config, hall.key)
    hall.settle_down(1)
    for decision in hall.changes():
        hall.bring(decision)
    hall.wait()
    hall.activate(0)
    hall.halted = frozenset({1})
    for _ in range(6):
        hall.day()
        hall.view()
        assert not hall.rotation.closed, "the next epoch begins when every chain has it"
        assert hall.believes(0) is (grace > 100)
    hall.halted = frozenset()
    hall.activate(1)
    hall.mine(LAG + 1)
    hall.view()
    assert hall.rotation.closed
    assert hall.believes(1)


def test_after_the_last_snapshot_nothing_is_decided(hall: Hall) -> None:
    hall.bonds(bond(NEWCOMER))
    hall.until_called()
    hall.hand_over()
    last = hall.snapshot
    hall.bonds(bond(NEWCOMER, 1_000))
    hall.settle_down(1)
    assert hall.snapshot.book == last.book
    assert hall.snapshot.decisions == ()
    assert hall.snapshot.header.cut == last.header.cut
    assert hall.snapshot.header.previous == last.header.hash()
    assert hall.snapshot.header.view == last.header.view + 1


def test_the_next_epoch_goes_on_from_the_last_snapshot(hall: Hall) -> None:
    hall.bonds(bond(NEWCOMER))
    hall.until_called()
    hall.hand_over()
    ends = [last_moment(c, t, EPOCH) for c, t in zip(hall.spec.chains, hall.tables, strict=True)]
    flying = Decision(
        "FlowOutcome", hall.spec.chains[1].id, b"\1" * 20, b"key", b"\7" * 32, (), expiry=0
    )
    late = replace(flying, leaf=b"\x08" * 32, expiry=2**40)
    soon = replace(flying, leaf=b"\x09" * 32, expiry=hall.worlds[1].now + 1)
    book = replace(hall.snapshot.book, outstanding=(flying, late, soon))
    hall.snapshot = replace(hall.snapshot, book=book)
    before = hall.snapshot.header.view
    hall.epoch, hall.named = EPOCH + 1, None
    hall.members = (*hall.members, NEWCOMER)
    hall.view()
    assert hall.snapshot.header.epoch == EPOCH + 1
    assert hall.snapshot.header.view == before + 1
    assert not hall.rotation.closed
    assert hall.rotation == Rotation(EPOCH + 1, hall.tick)
    kept = {one.leaf: one.expiry for one in hall.outstanding()}
    assert kept[flying.leaf] == kept[late.leaf] == ends[1], "a seal ends with its key"
    assert kept[soon.leaf] == soon.expiry


def test_a_key_that_only_liars_name_is_not_taken(hall: Hall) -> None:
    hall.bonds(bond(NEWCOMER))
    hall.until_called()
    members, config = hall.members, hall.next_committee().config
    hall.members, everyone = members[:1], members  # f of them speak
    hall.named = NextKey(config, hall.key)
    hall.settle_down(1)
    assert hall.rotation.group_key == 0
    hall.members = everyone[:2]
    hall.settle_down(1)
    assert hall.rotation.group_key == hall.key, "f + 1 contain an honest one"
    hall.members = everyone
    hall.named = NextKey(bytes(32), hall.key + 1)
    hall.settle_down(1)
    assert hall.rotation.group_key == hall.key


def test_a_called_keeper_that_is_missing_is_barred(hall: Hall) -> None:
    hall.bonds(bond(NEWCOMER))
    hall.until_called()
    hall.named = NextKey(hall.next_committee().config, 0, (NEWCOMER,))
    hall.settle_down(1)
    assert hall.rotation.called
    hall.tick += ROTATION.ceremony_ticks
    hall.settle_down(1)
    assert hall.rotation.called == ()
    assert [keeper for keeper, _ in hall.rotation.barred] == [NEWCOMER]
    hall.tick += ROTATION.settle_ticks
    hall.settle_down()
    assert hall.rotation.called == (), "not called again for a while"


@pytest.mark.parametrize(
    ("rule_set", "absent", "barred"),
    [(1, "de", "de"), (2, "de", "e"), (2, "d", "d"), (2, "ce", "ce")],
)
def test_a_voting_member_is_not_barred_for_a_link_to_a_newcomer(rule_set, absent, barred) -> None:
    """Members a to d sit, c does not vote, and e is the newcomer."""
    named = NextKey(b"config", 0, tuple(name.encode() for name in absent))
    body = SimpleNamespace(next_key=named)
    observed = [SimpleNamespace(address=name, body=body) for name in (b"a", b"b", b"d")]
    sitting = (b"a", b"b", b"c", b"d")
    context = SimpleNamespace(rule_set=rule_set, members=sitting, observed=observed, faults=1)
    called = [SimpleNamespace(address=name) for name in (*sitting, b"e")]
    found = _missing(context, SimpleNamespace(members=called, config=b"config"))
    assert b"".join(found).decode() == barred


def test_announced_rules_begin_with_an_epoch_of_those_whose_release_has_them(hall: Hall) -> None:
    hall.announce(2, due=hall.now)
    notice = governance.NOTICE * hall.parameters.breakers.step_delay_s
    news = governance.decode(hall.snapshot.book.rules[governance.STATE])
    assert (news.rule_set, news.adopted, news.why) == (2, b"", "")
    assert notice - 10 < news.due - hall.now <= notice, "no earlier than operators can follow"
    hall.releases = dict.fromkeys(hall.members, 2)
    hall.tick += ROTATION.epoch_ticks + ROTATION.settle_ticks
    hall.settle_down()
    assert hall.rotation.called == (), "not before its date"
    hall.tick += 2 * notice
    hall.settle_down(1)
    hall.tick += ROTATION.settle_ticks
    hall.settle_down(1)
    assert [member.address for member in hall.rotation.called] == list(hall.members)
    assert rule_set_of(hall.spec, hall.next_committee()) == 2
    hall.hand_over()
    tables = {c.id: t for c, t in zip(hall.spec.chains, hall.tables, strict=True)}
    epoch = registered_as(hall.spec, tables, EPOCH + 1)
    assert epoch is not None
    assert registered_committee(hall.spec, epoch, hall.rotation.called) == hall.next_committee()
    old = committee_of(hall.spec, EPOCH + 1, hall.rotation.called, 1)
    assert old.config != epoch.config, "who votes by other rules votes for another committee"
    hall.epoch, hall.rule_set, hall.named = EPOCH + 1, 2, None
    hall.tick += ROTATION.epoch_ticks + ROTATION.settle_ticks
    hall.settle_down()
    assert hall.rotation.called == (), "they are in force now"


def test_a_keeper_without_the_rules_loses_its_seat_or_the_date_moves(hall: Hall) -> None:
    hall.announce(2, due=hall.now)
    hall.tick += 2 * governance.NOTICE * hall.parameters.breakers.step_delay_s
    old, *others = hall.members
    hall.releases = dict.fromkeys(others, 2)
    hall.settle_down()
    hall.tick += ROTATION.settle_ticks
    hall.settle_down()
    assert hall.rotation.called == (), "three are no committee of four: the rules stay"
    hall.bonds(bond(NEWCOMER))
    hall.settle_down()
    hall.tick += ROTATION.settle_ticks
    hall.settle_down(1)
    assert [member.address for member in hall.rotation.called] == sorted((*others, NEWCOMER))
    assert rule_set_of(hall.spec, hall.next_committee()) == 2
    hall.releases[old] = 2  # it was upgraded in time
    hall.tick += ROTATION.ceremony_ticks
    hall.named = NextKey(hall.next_committee().config, 0, (NEWCOMER,))
    hall.settle_down()
    hall.tick += ROTATION.settle_ticks
    hall.settle_down(1)
    assert [member.address for member in hall.rotation.called] == list(hall.members)


def test_rules_that_skip_one_are_never_due(hall: Hall) -> None:
    hall.announce(3, due=hall.now)
    hall.tick += 2 * governance.NOTICE * hall.parameters.breakers.step_delay_s
    hall.releases = dict.fromkeys(hall.members, 3)
    hall.settle_down()
    hall.tick += ROTATION.settle_ticks
    hall.settle_down()
    assert hall.rotation.called == ()
