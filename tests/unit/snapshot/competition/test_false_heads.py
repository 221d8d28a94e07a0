"""A confirmed false head costs a member its whole bond, once."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from keeper.chain.index.observation import ObservationBody, SeenHead, encode
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.margin.breaker import BreakerLevel, RestrictedAction
from keeper.network.duties.evidence import EvidenceSubmitter
from keeper.network.duties.false_heads import REJECTED_PAUSE_S, FalseHeadReporter
from keeper.snapshot.committee.rotation import CommitteeRule
from keeper.snapshot.competition.award import AwardRule
from keeper.snapshot.competition.false_heads import (
    PREVIOUS_COMMITTEE_S,
    FalseHead,
    find_false_heads,
)
from keeper.transactions.request import Status, TaskOutcome
from p2p.consensus.signing import EcdsaSigner, sign_observation
from p2p.types import Committee, Member, SignedObservation
from tests.simulation.margin.breaker_model import graded
from tests.support.blocks import in_background
from tests.support.models.clearing import BOND, NETWORK, A, B, ClearingEnv, Refused, fields

CULPRIT, HEAD = b"\x07" * 20, keccak(b"a block that never was")


def confirm(env: ClearingEnv, head: bytes = HEAD, who: bytes = CULPRIT) -> None:
    """Let the venue's chain have confirmed a false head."""
    topics = [who.rjust(32, b"\0"), head]
    event = "FalseHead(address,bytes32,uint64)"
    env.chains[B].log("Committee", event, topics, ["uint64"], 7)


def penalties(env: ClearingEnv) -> list[Any]:
    produced = env.view().decisions
    return [decision for decision in produced if decision.kind == "Penalty"]


def test_signing_a_false_head_slashes_the_full_bond_once(env) -> None:
    env.bond(CULPRIT)
    confirm(env)
    (penalty,) = penalties(env)
    assert fields(penalty)[1:4] == (CULPRIT, BOND, bytes(20))
    assert penalties(env) == []
    env.bring(penalty)
    assert env.chains[A].stakes[CULPRIT] == 0
    env.bond(CULPRIT)  # it bonds again; the old false head was already charged
    assert penalties(env) == []
    confirm(env, keccak(b"another"))
    assert len(penalties(env)) == 1


@pytest.mark.parametrize(("founded", "charged"), [(2, 1), (1, 0)])
def test_a_false_head_that_equals_the_id_of_a_paid_penalty(founded, charged) -> None:
    env = ClearingEnv(network=NETWORK.with_rule_set(founded))
    env.chains[B].elapse(10)
    env.bond(CULPRIT)
    slashed, topics = "Slashed(address,bytes32,uint256,address)", [CULPRIT.rjust(32, b"\0"), HEAD]
    env.chains[A].log("Bonds", slashed, topics, ["uint256", "address"], 1, bytes(20))
    confirm(env)
    assert len(penalties(env)) == charged
    assert penalties(env) == []


def test_several_false_heads_are_charged_one_at_a_time(env) -> None:
    env.bond(CULPRIT)
    for number in range(5):
        confirm(env, keccak(b"%d" % number))
    (penalty,) = penalties(env)
    assert penalties(env) == []
    env.bring(penalty)
    assert penalties(env) == []  # nothing is left to take


def test_a_signer_without_a_bond_is_not_charged(env) -> None:
    confirm(env, who=b"\x09" * 20)
    assert penalties(env) == []


def test_an_expired_penalty_is_sealed_again(env) -> None:
    env.bond(CULPRIT)
    confirm(env)
    (first,) = penalties(env)
    while env.chains[A].now <= first.expiry:
        env.chains[A].mine()
    (second,) = penalties(env)
    assert fields(second)[:3] == fields(first)[:3]
    with pytest.raises(Refused, match="expired"):
        env.bring(first)
    env.bring(second)


# --- reporting


OURS, ME = keccak(b"our block"), 0
SIGNERS = tuple(EcdsaSigner(keccak(b"member %d" % i)) for i in range(4))
COMMITTEE = Committee(
    NETWORK.id, 1, tuple(Member(signer.address, signer.address) for signer in SIGNERS), keccak(b"p")
)


def observed(member: int, chain: Any, block_hash: bytes) -> SignedObservation:
    body = ObservationBody(4, (SeenHead(chain, 9, block_hash, bytes(32), 1),))
    return sign_observation(COMMITTEE, SIGNERS[member], 4, body.roots(), encode(body))


class RecordingExecutor:
    """An executor that only records its intents."""

    def __init__(self, refusal: Reason | None) -> None:
        self.intents: list[Any] = []
        self.refusal = refusal

    async def submit(self, intent: Any) -> Any:
        await trio.lowlevel.checkpoint()
        self.intents.append(intent)
        return TaskOutcome(
            intent.key, Status.REFUSED if self.refusal else Status.SUCCEEDED, self.refusal
        )


async def reported(
    *observations: SignedObservation, refusal: Reason | None = None, every_s: float = 0
) -> list[Any]:
    """Return the intents, in order, of a keeper that received these observations."""
    index = SimpleNamespace(
        hash_at=lambda number: OURS if number == 9 else None, newest=SimpleNamespace(number=20)
    )
    watchers: Any = {chain: SimpleNamespace(index=index, time=20) for chain in (A, B)}
    executor: Any = RecordingExecutor(refusal)
    submitter = EvidenceSubmitter(Store(":memory:"), executor, watchers)
    watch = FalseHeadReporter(NETWORK, submitter, watchers, ME)
    async with in_background(watch.run):
        for observation in observations:
            watch.on_observations([observation])
            await trio.sleep(every_s)
        await trio.testing.wait_all_tasks_blocked()
    produced: list[Any] = executor.intents
    return produced


async def test_a_false_head_is_reported_once_on_its_own_chain() -> None:
    lie = observed(2, B, HEAD)
    on_venue, on_hub = await reported(lie, lie, observed(2, A, HEAD), observed(3, A, HEAD))
    assert (on_venue.chain, on_venue.to) == (B, NETWORK.chain(B).contract("Committee"))
    assert (on_hub.chain, on_hub.to) == (A, NETWORK.chain(A).contract("Committee"))
    assert on_venue.data[:4] == on_hub.data[:4]


@pytest.mark.parametrize(
    ("refusal", "reports"), [(None, 1), (Reason.MODE_OFF, 1), (Reason.REVERTED, 2)]
)
async def test_a_member_is_reported_again_after_a_rejection(refusal, reports, autojump_clock):
    lies = [observed(2, B, keccak(bytes([number]))) for number in range(4)]
    assert len(await reported(*lies, refusal=refusal, every_s=0.6 * REJECTED_PAUSE_S)) == reports


async def test_honest_members_and_the_keeper_itself_are_not_reported() -> None:
    future = ObservationBody(4, (SeenHead(B, 99, HEAD, bytes(32), 1),))
    unknown = sign_observation(COMMITTEE, SIGNERS[1], 4, future.roots(), encode(future))
    assert await reported(observed(1, B, OURS), unknown, observed(ME, B, HEAD)) == []


def test_the_evidence_holds_the_one_head_that_is_false() -> None:
    heads = tuple(SeenHead(B, n, HEAD if n == 9 else OURS, bytes(32), 1) for n in (8, 9, 10))
    body = ObservationBody(4, heads)
    signed = sign_observation(COMMITTEE, SIGNERS[1], 4, body.roots(), encode(body))
    (false_head,) = find_false_heads([signed], lambda chain, number: OURS)
    assert isinstance(false_head, FalseHead)
    assert false_head.head == heads[1]


@pytest.mark.parametrize(
    ("signers", "cursed", "charged"), [(4, False, 0), (1, True, 0), (1, False, 1)]
)
def test_a_broken_finality_costs_no_bond(signers, cursed, charged, env) -> None:
    for member in env.addresses:
        env.bond(member)
    if cursed:  # and lifted again before anyone accuses
        graded(env.chains[B], bytes(32), RestrictedAction.SIGN, BreakerLevel.CURSED, 1, 0)
        env.view()
        graded(env.chains[B], bytes(32), RestrictedAction.SIGN, BreakerLevel.CLOSED, 1, 0)
    for member in env.addresses[:signers]:
        confirm(env, HEAD, member)
    assert len(penalties(env)) == charged


@pytest.mark.parametrize(("members", "charged"), [(1, 1), (2, 0)])
def test_former_members_cannot_excuse_a_false_head(members, charged, env) -> None:
    for member in env.addresses[:members]:
        env.bond(member)
        confirm(env, HEAD, member)
    for former in range(1, 4):
        confirm(env, HEAD, bytes([former]) * 20)
    assert len(penalties(env)) == charged


@pytest.mark.parametrize(("age_s", "charged"), [(60, 0), (PREVIOUS_COMMITTEE_S, 2)])
def test_the_previous_committee_witnesses_a_fork_for_a_time(age_s, charged) -> None:
    env = ClearingEnv(rules=(AwardRule(), CommitteeRule()))
    env.setting = replace(env.setting, epoch=2)
    previous = (CULPRIT, *env.addresses[:3])
    event, types = (
        "EpochInstalled(uint32,uint256,bytes32,address[])",
        ["uint256", "bytes32", "address[]"],
    )
    env.chains[B].log("Committee", event, [(1).to_bytes(32)], types, 1, HEAD, previous)
    env.view()
    env.view(skip=age_s * 1000 // NETWORK.tick_ms)
    for member in previous[:2]:
        env.bond(member)
        confirm(env, HEAD, member)
    assert len(penalties(env)) == charged


def test_one_incident_is_charged_once(env) -> None:
    env.chains[B].elapse(10)
    env.bond(CULPRIT)
    confirm(env)
    env.bring(*penalties(env))
    env.bond(CULPRIT)
    confirm(env, keccak(b"another block of that time"))
    assert len(penalties(env)) == 0


def test_each_readable_observation_is_evidence_once_with_its_whole_signature() -> None:
    body = ObservationBody(4, tuple(SeenHead(B, number, HEAD, bytes(32), 1) for number in (8, 9)))
    unreadable, signed = (
        sign_observation(COMMITTEE, SIGNERS[1], 4, body.roots(), raw)
        for raw in (b"junk", encode(body))
    )
    (evidence,) = find_false_heads([unreadable, signed], lambda chain, number: OURS)
    _, (r, s), number, head, _ = evidence.arguments()
    assert (r + s, len(r), number, head) == (signed.signature, len(s), 8, HEAD)
