"""Committee rotation: selection by bond, approval by the old committee, and on-chain activation."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from types import SimpleNamespace

import pytest
from eth_abi.abi import encode

from keeper.chain.index.observation import NextKey
from keeper.chain.index.table import IndexedLog
from keeper.common.hashing import abi_hash
from keeper.contracts.leaves import COMMITTEE_CHANGE, FLOW_OUTCOME
from keeper.contracts.records.bonds import BOND_TOPIC, PEER_TOPIC
from keeper.contracts.records.committee import (
    last_valid_time,
    registered_epoch,
)
from keeper.network.deploy.contracts import Delays
from keeper.settings.parameters.devnet import ROTATION
from keeper.snapshot.committee.rotation import (
    NO_EXPIRY,
    CommitteeRule,
    Rotation,
    _absent_keepers,
    is_closed,
    rotation_in,
)
from keeper.snapshot.decisions import Decision
from keeper.snapshot.settlement.flow import FlowRule
from p2p.identity import peer_id_of
from p2p.types import Committee, Member
from tests.support.contracts import EPOCH, ContractEnv, Reverted, hexed, make_seal, voted
from tests.support.flows.net import FIRST, LAG, Net, rolled_back, small_env

BONDS = b"\xb0" * 20
NEWCOMER = bytes([200]) * 20
TIMELOCK = 10


def peer_of(keeper: bytes) -> bytes:
    return peer_id_of(keeper.rjust(32, b"\1"))


def bond(keeper: bytes, amount: int = 10**20, status: int = 1) -> list[IndexedLog]:
    """Return the records of a bonded keeper with its peer."""
    word = keeper.rjust(32, b"\0")
    return [
        IndexedLog(
            BONDS, (BOND_TOPIC, word), encode(("uint256", "uint256", "uint8"), (amount, 0, status))
        ),
        IndexedLog(BONDS, (PEER_TOPIC, word), encode(("bytes",), (peer_of(keeper),))),
    ]


class RotationNet(Net):
    """Two chains with bonds on the first. The test can also make seals with the next key."""

    def bonds(self, logs: list[IndexedLog]) -> None:
        self.tables[0] = self.tables[0].apply(logs)

    @property
    def rotation(self) -> Rotation:
        state = rotation_in(self.snapshot.state.rules)
        assert state is not None
        return state

    @property
    def key(self) -> int:
        return int.from_bytes(self.envs[0].group.public_key.format()[1:], "big")

    def next_committee(self) -> Committee:
        return self.rotation.next_committee(self.spec)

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
        members = [hexed(member.address) for member in self.rotation.selected]
        self.send(at, "Committee", "activate", members, sender="anyone")

    def call_newcomer(self) -> None:
        self.bonds(bond(NEWCOMER))
        self.until_called()

    def propose(self) -> None:
        self.named = NextKey(self.next_committee().config, self.key)
        self.settle_down(1)
        for decision in self.changes():
            self.bring(decision)

    def hand_over(self) -> None:
        """Go from a called committee to the last snapshot of the epoch."""
        self.propose()
        self.wait()
        for at in range(len(self.envs)):
            self.activate(at)
        self.mine(LAG + 1)
        self.view()
        assert is_closed(self.epoch, self.snapshot.state)

    def accepts_seal(self, at: int) -> bool:
        """Return whether a chain accepts the seal of the newest view."""
        seal = make_seal(self.envs[0].group, self.epoch, self.number, self.snapshot.root)
        return bool(self.envs[at].call("Committee", "verify_seal", *seal).value)

    def changes(self) -> list[Decision]:
        return [decision for decision in self.outstanding() if decision.kind == "CommitteeChange"]


@pytest.fixture(scope="module")
def deployed() -> list[ContractEnv]:
    return [small_env(FIRST + at) for at in range(2)]


def network_of(envs: list[ContractEnv]) -> RotationNet:
    """Return a network whose four members are bonded."""
    net = RotationNet(envs, (FlowRule(), CommitteeRule()))
    chains = list(net.spec.chains)
    chains[0] = replace(
        chains[0], contracts=tuple(sorted((*chains[0].contracts, ("Bonds", BONDS))))
    )
    net.spec = replace(net.spec, chains=tuple(chains))
    listed = (*net.members, NEWCOMER, bytes([201]) * 20)
    net.parameters = replace(net.parameters, rotation=replace(ROTATION, admitted=listed))
    net.is_last = lambda state: is_closed(net.epoch, state)
    net.bonds([log for keeper in net.members for log in bond(keeper)])
    net.settle_down()
    return net


@pytest.fixture
def network(deployed: list[ContractEnv]) -> Iterator[RotationNet]:
    with rolled_back(deployed):
        yield network_of(deployed)


@pytest.mark.slow
def test_a_member_without_a_bond_is_replaced(network):
    first, *others = network.members
    network.bonds([log for keeper in (*others, NEWCOMER) for log in bond(keeper, 10**21)])
    network.bonds(bond(first, 0))
    network.until_called()
    selected = {member.address for member in network.rotation.selected}
    assert selected == {*others, NEWCOMER}


def test_unchanged_bonds_cause_no_rotation(network: RotationNet) -> None:
    network.tick += ROTATION.epoch_ticks + ROTATION.settle_ticks
    network.settle_down()
    assert network.rotation.selected == ()


@pytest.mark.slow
def test_a_stolen_key_is_revoked_after_two_rotations(network: RotationNet) -> None:
    """Two timelocks are shorter than the grace period, so the chains still accept that key."""
    for epoch, env in product((EPOCH, EPOCH + 1), network.envs):
        members, config = (
            env.call("Committee", name, epoch).value for name in ("members", "config")
        )
        change = (epoch + 1, network.key, config, abi_hash(("address[]",), (members,)), NO_EXPIRY)
        leaf = COMMITTEE_CHANGE.leaf(
            network.spec.id, epoch, env.chain, env.at["Committee"], *change
        )
        env.call("Committee", "propose_change_by_votes", *voted(leaf, epoch=epoch), (), change)
        network.wait()
        env.call("Committee", "activate", members)
    network.epoch += 2
    env, forged = network.envs[0], (b"\1" * 32, 2, 0)
    sealed = env.seal(leaf := FLOW_OUTCOME.leaf(*env.place("Escrow"), *forged))
    assert sealed.seal[0] == network.epoch - 2
    network.send(0, "Escrow", "settle", sealed.seal, sealed.proof(leaf), *forged, sender="anyone")
    network.settle_down(LAG + 2)
    assert network.rotation.stolen == ((EPOCH,))
    for decision in network.outstanding():
        network.bring(decision)
    network.settle_down(LAG + 2)
    for env in network.envs:
        assert not env.call("Committee", "verify_seal", *sealed.seal).value
    assert network.rotation.stolen == ()


def test_a_newcomer_is_seated_by_the_old_key_on_every_chain(network: RotationNet) -> None:
    network.bonds(bond(NEWCOMER))
    network.settle_down()
    assert network.rotation.selected == (), "an epoch lasts a while"
    network.until_called()
    assert network.rotation.selected == tuple(
        Member(keeper, peer_of(keeper)) for keeper in sorted((*network.members, NEWCOMER))
    )
    assert network.changes() == [], "no key is named yet"
    network.hand_over()
    tables = {c.id: t for c, t in zip(network.spec.chains, network.tables, strict=True)}
    epoch = registered_epoch(network.spec, tables, EPOCH + 1)
    assert epoch is not None
    assert epoch.members == tuple(sorted((*network.members, NEWCOMER)))
    assert (epoch.group_key, epoch.config) == (network.key, network.next_committee().config)
    for at, chain in enumerate(network.spec.chains):
        assert network.envs[at].call("Committee", "current").value == EPOCH + 1
        end = last_valid_time(chain, network.tables[at], EPOCH)
        assert end is not None
        assert end > network.envs[at].now


def test_a_change_needs_its_timelock_and_the_members_it_was_sealed_for(
    network: RotationNet,
) -> None:
    network.call_newcomer()
    network.propose()
    with pytest.raises(Reverted, match="timelocked"):
        network.activate(0)
    network.wait()
    others = [hexed(member) for member in network.members]
    with pytest.raises(Reverted, match="members hash mismatch"):
        network.send(0, "Committee", "activate", others, sender="anyone")
    network.activate(0)
    network.mine(LAG + 1)
    network.view()
    assert not network.rotation.closed, "one chain is not all"
    network.activate(1)
    network.mine(LAG + 1)
    network.view()
    assert network.rotation.closed


@pytest.mark.slow
@pytest.mark.parametrize("grace", [Delays().grace, 100], ids=["now", "as in 0.1.0"])
def test_a_halted_chain_does_not_invalidate_seals_on_the_others(grace: int) -> None:
    """One chain halts in the middle of a change; the others go on for days with the old key."""
    network = network_of([small_env(FIRST + at, grace) for at in range(2)])
    network.call_newcomer()
    network.propose()
    network.wait()
    network.activate(0)
    network.halted = frozenset({1})
    for _ in range(6):
        network.day()
        network.view()
        assert not network.rotation.closed, "the next epoch begins when every chain has it"
        assert network.accepts_seal(0) is (grace > 100)
    network.halted = frozenset()
    network.activate(1)
    network.mine(LAG + 1)
    network.view()
    assert network.rotation.closed
    assert network.accepts_seal(1)


def test_after_the_last_snapshot_nothing_is_decided(network: RotationNet) -> None:
    network.call_newcomer()
    network.hand_over()
    last = network.snapshot
    network.bonds(bond(NEWCOMER, 10**21))
    network.settle_down(1)
    assert network.snapshot.state == last.state
    assert network.snapshot.decisions == ()
    assert network.snapshot.header.cut == last.header.cut
    assert network.snapshot.header.previous == last.header.hash()
    assert network.snapshot.header.view == last.header.view + 1


def test_the_next_epoch_continues_from_the_last_snapshot(network: RotationNet) -> None:
    network.call_newcomer()
    network.hand_over()
    ends = [
        last_valid_time(c, t, EPOCH)
        for c, t in zip(network.spec.chains, network.tables, strict=True)
    ]
    flying = Decision(
        "FlowOutcome", network.spec.chains[1].id, b"\1" * 20, b"key", b"\7" * 32, (), expiry=0
    )
    late = replace(flying, leaf=b"\x08" * 32, expiry=2**40)
    soon = replace(flying, leaf=b"\x09" * 32, expiry=network.envs[1].now + 1)
    agreed = replace(network.snapshot.state, outstanding=(flying, late, soon))
    network.snapshot = replace(network.snapshot, state=agreed)
    before = network.snapshot.header.view
    network.epoch, network.named = EPOCH + 1, None
    network.members = (*network.members, NEWCOMER)
    network.view()
    assert network.snapshot.header.epoch == EPOCH + 1
    assert network.snapshot.header.view == before + 1
    assert not network.rotation.closed
    assert network.rotation == Rotation(EPOCH + 1, network.tick)
    kept = {decision.leaf: decision.expiry for decision in network.outstanding()}
    assert kept[flying.leaf] == kept[late.leaf] == ends[1], "a seal ends with its key"
    assert kept[soon.leaf] == soon.expiry


def test_a_key_reported_by_only_f_members_is_not_accepted(network: RotationNet) -> None:
    network.call_newcomer()
    members, config = network.members, network.next_committee().config
    network.members, everyone = members[:1], members  # only f members report it
    network.named = NextKey(config, network.key)
    network.settle_down(1)
    assert network.rotation.group_key == 0
    network.members = everyone[:2]
    network.settle_down(1)
    assert network.rotation.group_key == network.key, "f + 1 contain an honest one"
    network.members = everyone
    network.named = NextKey(bytes(32), network.key + 1)
    network.settle_down(1)
    assert network.rotation.group_key == network.key


def test_a_selected_keeper_that_misses_key_generation_is_barred(network: RotationNet) -> None:
    network.call_newcomer()
    network.named = NextKey(network.next_committee().config, 0, (NEWCOMER,))
    network.settle_down(1)
    assert network.rotation.selected
    network.tick += ROTATION.ceremony_ticks
    network.settle_down(1)
    assert network.rotation.selected == ()
    assert [keeper for keeper, _ in network.rotation.excluded] == [NEWCOMER]
    network.tick += ROTATION.settle_ticks
    network.settle_down()
    assert network.rotation.selected == (), "not called again for a while"


@pytest.mark.parametrize(("absent", "barred"), [("de", "e"), ("d", "d"), ("ce", "ce")])
def test_a_voting_member_is_not_barred_for_a_link_to_a_newcomer(absent, barred) -> None:
    """a to d are members, c does not vote, and e is the newcomer."""
    named = NextKey(b"config", 0, tuple(name.encode() for name in absent))
    body = SimpleNamespace(next_key=named)
    observed = [SimpleNamespace(address=name, body=body) for name in (b"a", b"b", b"d")]
    sitting = (b"a", b"b", b"c", b"d")
    context = SimpleNamespace(members=sitting, observed=observed, faults=1)
    called = [SimpleNamespace(address=name) for name in (*sitting, b"e")]
    absent_keepers = _absent_keepers(context, SimpleNamespace(members=called, config=b"config"))
    assert b"".join(absent_keepers).decode() == barred
