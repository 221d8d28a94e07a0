"""The legs of a flow on two chains execute atomically by one sealed outcome, despite outages."""

from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from keeper.common.abi import word
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import encode_call, leaves
from keeper.contracts.records.escrow import Flow, FlowLeg, FlowTerms
from tests.support.contracts import (
    EPOCH,
    ESCAPE,
    NETWORK,
    ContractEnv,
    Receipt,
    account_id,
    build_env,
)

HOSTILE = Path(__file__).parents[1] / "hostile"
COMMIT, ABORT = 1, 2
ARM_S, LOCK_S = 100, 5_000
Chains = tuple[ContractEnv, ContractEnv]


@pytest.fixture
def chains(env: ContractEnv) -> Chains:
    """Two chains of one network with an escrow each; alice and bob hold tokens on both."""
    other = build_env(chain=env.chain + 1)
    other.deploy("DevToken", "Padding", "PAD", 6, alias="Padding")  # another address than here
    other.deploy("Escrow", other.at["Snapshots"], ESCAPE)
    for chain in (env, other):
        for actor in ("alice", "bob"):
            chain.call("DevToken", "mint", chain.actor(actor), 1_000)
            chain.call("DevToken", "approve", chain.at["Escrow"], 1_000, sender=actor)
    return env, other


@dataclass(frozen=True)
class Swap:
    """Alice pays bob 100 on the first chain, bob pays alice 70 on the second."""

    chains: Chains
    deposit: int = 0
    arm_s: int = ARM_S
    lock_s: int = LOCK_S
    began: int = 0

    parties = (("alice", "bob", 100), ("bob", "alice", 70))

    @property
    def terms(self) -> FlowTerms:
        arm_by = (self.began + self.arm_s) * bool(self.deposit)
        return FlowTerms(EPOCH, 0, arm_by, self.began + self.lock_s)

    @property
    def asked(self) -> list[FlowLeg]:
        return [
            FlowLeg(
                chain=ChainId(chain.chain),
                escrow=chain.at["Escrow"],
                payer=chain.actor(payer),
                token=chain.at["DevToken"],
                amount=amount,
                receiver=word(chain.actor(receiver)),
                deposit=self.deposit,
            )
            for chain, (payer, receiver, amount) in zip(self.chains, self.parties, strict=True)
        ]

    @property
    def flow(self) -> Flow:
        return Flow.of(NETWORK, self.terms, self.asked)

    @property
    def legs(self) -> tuple[FlowLeg, ...]:
        return self.flow.legs

    @property
    def id(self) -> bytes:
        return self.flow.id

    def enter(self, function: str, index: int, leg: FlowLeg | None = None) -> Receipt:
        *args, asked = self.flow.entry(index)
        asked = asked if leg is None else leg.struct
        chain, actor = self.chains[index], self.parties[index][0]
        return chain.call("Escrow", function, *args, asked, sender=actor)

    def pledge(self, index: int) -> Receipt:
        return self.enter("pledge", index)

    def prepare(self, index: int) -> Receipt:
        return self.enter("prepare", index)

    def settle(self, index: int, outcome: int, late: int = 0) -> None:
        chain = self.chains[index]
        place = chain.place("Escrow")
        leaf = leaves.FLOW_OUTCOME.leaf(*place, flow=self.id, outcome=outcome, late=late)
        chain.call("Escrow", "settle", *chain.proven(leaf), self.id, outcome, late)

    def pay(self, index: int) -> None:
        self.chains[index].call("Escrow", "pay", self.id, self.legs[index].struct)

    def escape(self, index: int) -> None:
        self.chains[index].call("Escrow", "escape", self.id, self.legs[index].struct)

    def compensate(self, index: int, heir: int) -> Receipt:
        legs = [leg.struct for leg in self.legs]
        return self.chains[index].call("Escrow", "compensate", self.terms.struct, legs, index, heir)

    def held(self) -> list[int]:
        """Tokens of (alice, bob) on the first chain, then on the second."""
        return [
            chain.call("DevToken", "balanceOf", chain.actor(actor)).value
            for chain in self.chains
            for actor in ("alice", "bob")
        ]


def make_swap(chains: Chains, **changes: int) -> Swap:
    return replace(Swap(chains, began=chains[0].now), **changes)


def test_commit_pays_every_leg(chains: Chains) -> None:
    swap = make_swap(chains)
    for index in range(2):
        assert swap.prepare(index).value == swap.id
    for index in range(2):
        with chains[index].reverts("escrow: not settled"):
            swap.pay(index)
        swap.settle(index, COMMIT)
        swap.pay(index)
    assert swap.held() == [900, 1_100, 1_070, 930]
    for index in range(2):
        with chains[index].reverts("escrow: nothing locked"):
            swap.pay(index)


def test_abort_gives_every_leg_back(chains: Chains) -> None:
    swap = make_swap(chains)
    swap.prepare(0)
    swap.settle(0, ABORT)
    swap.settle(1, ABORT)
    swap.pay(0)
    assert swap.held() == [1_000] * 4
    # Bob cannot lock funds into a flow that is already settled.
    with chains[1].reverts("escrow: flow is settled"):
        swap.prepare(1)


def test_a_side_that_is_offline_for_a_day_loses_nothing(chains: Chains) -> None:
    swap = make_swap(chains)
    swap.prepare(0)
    swap.prepare(1)
    swap.settle(0, COMMIT)
    swap.pay(0)
    chains[1].mine(ESCAPE - 1)
    with chains[1].reverts("escrow: delay not over"):
        swap.escape(1)
    swap.settle(1, COMMIT)
    chains[1].mine(ESCAPE)
    with chains[1].reverts("escrow: flow is settled"):
        swap.escape(1)
    swap.pay(1)
    assert swap.held() == [900, 1_100, 1_070, 930]


def test_an_outcome_cannot_be_changed(chains: Chains) -> None:
    swap = make_swap(chains)
    swap.prepare(0)
    swap.settle(0, COMMIT)
    for outcome in (ABORT, COMMIT):
        with chains[0].reverts("escrow: flow is settled"):
            swap.settle(0, outcome)
    with chains[1].reverts("escrow: no such outcome"):
        swap.settle(1, 3)


def test_an_outcome_of_another_chain_flow_or_kind_is_refused(chains: Chains) -> None:
    swap = make_swap(chains)
    swap.prepare(0)
    here, there = chains
    fields = {"flow": swap.id, "outcome": ABORT, "late": 2}
    leaf = leaves.FLOW_OUTCOME.leaf(*there.place("Escrow"), **fields)
    with here.reverts("escrow: invalid Merkle proof"):
        here.call("Escrow", "settle", *here.proven(leaf), *fields.values())
    leaf = leaves.FLOW_OUTCOME.leaf(*here.place("Escrow"), **fields)
    sealed = here.seal(leaf)
    for wrong in ({"outcome": COMMIT}, {"flow": keccak(b"other flow")}, {"late": 0}):
        with here.reverts("escrow: invalid Merkle proof"):
            values = (fields | wrong).values()
            here.call("Escrow", "settle", sealed.seal, sealed.proof(leaf), *values)
    here.call("Escrow", "settle", sealed.seal, sealed.proof(leaf), *fields.values())


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        {"index": 1},
        {"amount": 99},
        {"deposit": 1},
        {"receiver": word(b"\x01" * 20)},
        {"vault": b"\x02" * 20},
        {"token": b"\x03" * 20},
        {"vault": b"\x02" * 20, "market": b"\x06" * 32},
        {"payer": b"\x04" * 20},
        {"chain": ChainId(5)},
        {"escrow": b"\x05" * 20},
    ],
    ids=lambda change: list(change)[-1],
)
def test_an_altered_leg_is_rejected(chains: Chains, change: dict[str, Any]) -> None:
    swap, here = make_swap(chains, deposit=2), chains[0]
    elsewhere = next(iter(change)) in ("payer", "chain", "escrow")
    with here.reverts(
        "escrow: wrong chain or payer" if elsewhere else "escrow: not a leg of the flow"
    ):
        swap.enter("prepare", 0, replace(swap.legs[0], **change))


def test_a_leg_outside_the_flow_is_rejected(chains: Chains) -> None:
    swap, here = make_swap(chains), chains[0]
    own_leg, other_leg = swap.legs
    terms, root, path, _ = swap.flow.entry(0)
    with here.reverts("escrow: wrong chain or payer"):
        here.call("Escrow", "prepare", terms, root, path, own_leg.struct, sender="bob")
    with here.reverts("escrow: wrong chain or payer"):  # a leg of the other chain
        here.call("Escrow", "prepare", *swap.flow.entry(1), sender="bob")
    more = Flow.of(NETWORK, swap.terms, [own_leg, other_leg, replace(own_leg, amount=1)])
    with here.reverts("escrow: not a leg of the flow"):
        here.call("Escrow", "prepare", terms, root, *more.entry(2)[2:], sender="alice")
    with here.reverts("escrow: not a leg of the flow"):  # half of a path
        here.call("Escrow", "prepare", terms, root, [], own_leg.struct, sender="alice")
    with here.reverts("escrow: no such leg"):
        far = replace(own_leg, index=16)
        here.call("Escrow", "prepare", terms, root, path, far.struct, sender="alice")
    here.call("Escrow", "prepare", *more.entry(0), sender="alice")  # of another flow
    swap.prepare(0)
    with here.reverts("escrow: stage already reached"):
        swap.prepare(0)


def test_deadlines_are_enforced(chains: Chains) -> None:
    swap, here = make_swap(chains, deposit=5), chains[0]
    with here.reverts("escrow: deadline too far ahead"):
        make_swap(chains, lock_s=86_401).prepare(0)
    with here.reverts("escrow: armBy not before lockBy"):
        make_swap(chains, deposit=5, arm_s=LOCK_S).prepare(0)
    with here.reverts("escrow: no deposit deadline"):
        make_swap(chains).pledge(0)
    swap.pledge(0)
    with here.reverts("escrow: stage already reached"):
        swap.pledge(0)
    for chain in chains:
        chain.mine(ARM_S + 1)
    with chains[1].reverts("escrow: too late for a deposit"):
        swap.prepare(1)
    swap.prepare(0)
    for chain in chains:
        chain.mine(LOCK_S)
    with here.reverts("escrow: too late to lock"):
        make_swap(chains, began=swap.began).prepare(0)


def test_a_deposit_needs_a_deposit_deadline(chains: Chains) -> None:
    here = chains[0]
    leg = replace(make_swap(chains).legs[0], deposit=1)
    flow = Flow.of(NETWORK, FlowTerms(EPOCH, 0, 0, here.now + 60), [leg])
    with here.reverts("escrow: no deposit deadline"):
        here.call("Escrow", "prepare", *flow.entry(0), sender="alice")


@pytest.mark.slow
def test_deposits_come_back_after_a_commit(chains: Chains) -> None:
    swap = make_swap(chains, deposit=5)
    swap.pledge(0)
    assert swap.held() == [995, 1_000, 1_000, 1_000]
    swap.prepare(0)
    swap.prepare(1)  # with its deposit at once
    assert swap.held() == [895, 1_000, 1_000, 925]
    for index in range(2):
        swap.settle(index, COMMIT)
        swap.pay(index)
    assert swap.held() == [895, 1_100, 1_070, 925]
    for index in range(2):
        swap.pay(index)
        with chains[index].reverts("escrow: nothing locked"):
            swap.pay(index)
    assert swap.held() == [900, 1_100, 1_070, 930]


@pytest.mark.slow
def test_the_deposit_of_a_payer_that_did_not_lock_compensates_the_other(chains: Chains) -> None:
    swap = make_swap(chains, deposit=5)
    for index in range(2):
        swap.pledge(index)
    swap.prepare(0)
    with chains[1].reverts("escrow: deposit not forfeited"):
        swap.compensate(1, 0)
    swap.settle(0, ABORT, 2)
    swap.settle(1, ABORT, 2)
    swap.pay(0)
    with chains[1].reverts("escrow: deposit forfeited"):
        swap.pay(1)
    with chains[1].reverts("escrow: flow is settled"):
        swap.escape(1)
    with chains[1].reverts("escrow: payee leg not eligible"):
        swap.compensate(1, 1)
    with chains[0].reverts("escrow: deposit not forfeited"):
        swap.compensate(0, 1)
    with chains[1].reverts("escrow: no such leg"):
        swap.compensate(1, 2)
    swap.compensate(1, 0)
    assert swap.held() == [1_000, 1_000, 1_005, 995]
    with chains[1].reverts("escrow: paid already"):
        swap.compensate(1, 0)


@pytest.mark.slow
def test_a_lost_deposit_is_shared_to_the_wei(chains: Chains) -> None:
    here = chains[0]
    payers = ("alice", "bob", "alice", "carol", "alice")
    here.call("DevToken", "mint", here.actor("carol"), 1_000)
    here.call("DevToken", "approve", here.at["Escrow"], 1_000, sender="carol")
    base = make_swap(chains, deposit=7).legs[0]
    legs = [
        replace(base, payer=here.actor(actor), amount=at + 1) for at, actor in enumerate(payers)
    ]
    terms = FlowTerms(EPOCH, 0, here.now + ARM_S, here.now + LOCK_S)
    flow = Flow.of(NETWORK, terms, legs)
    for index, actor in enumerate(payers):
        function = "pledge" if index == 1 else "prepare"
        here.call("Escrow", function, *flow.entry(index), sender=actor)
    leaf = leaves.FLOW_OUTCOME.leaf(*here.place("Escrow"), flow=flow.id, outcome=ABORT, late=2)
    here.call("Escrow", "settle", *here.proven(leaf), flow.id, ABORT, 2)
    structs = [leg.struct for leg in flow.legs]
    shares = []
    for heir in (4, 0, 3, 2):
        receipt = here.call("Escrow", "compensate", terms.struct, structs, 1, heir)
        (event,) = here.events(receipt, "Escrow", "Compensated")
        shares.append(event["amount"])
    assert sorted(shares) == [1, 2, 2, 2]
    with here.reverts("escrow: deposit not forfeited"):  # different terms are a different flow
        other = (EPOCH, 1, *terms.struct[2:])
        here.call("Escrow", "compensate", other, structs, 1, 0)
    with here.reverts("escrow: no such leg"):  # nor with the legs in another order
        here.call("Escrow", "compensate", terms.struct, structs[::-1], 1, 0)


def test_a_leg_is_paid_into_a_margin_account(chains: Chains) -> None:
    here = chains[0]
    account = account_id(here.actor("bob"))
    base = make_swap(chains).legs[0]
    leg = replace(base, receiver=account, vault=here.at["Vault"])
    terms = FlowTerms(EPOCH, 0, 0, here.now + LOCK_S)
    margin_flow = Flow.of(NETWORK, terms, [leg])
    flow = here.call("Escrow", "prepare", *margin_flow.entry(0), sender="alice").value
    leaf = leaves.FLOW_OUTCOME.leaf(*here.place("Escrow"), flow=flow, outcome=COMMIT, late=0)
    here.call("Escrow", "settle", *here.proven(leaf), flow, COMMIT, 0)
    here.call("Escrow", "pay", flow, leg.struct)
    assert here.call("Vault", "balance_of", account, here.at["DevToken"]).value == 100
    bad = replace(base, receiver=account)  # an account ID is not an address
    with here.reverts("escrow: bad receiver"):
        entry = Flow.of(NETWORK, terms, [bad]).entry(0)
        here.call("Escrow", "prepare", *entry, sender="alice")


def test_the_escape_refunds_a_leg_if_no_outcome_arrives(chains: Chains) -> None:
    swap = make_swap(chains)
    swap.prepare(0)
    chains[0].mine(ESCAPE)
    swap.escape(0)
    assert swap.held()[0] == 1_000
    # The trade-off: an outcome that arrives later finds this leg already refunded.
    swap.settle(0, COMMIT)
    with chains[0].reverts("escrow: nothing locked"):
        swap.pay(0)


def test_the_escape_gives_a_deposit_back_too(chains: Chains) -> None:
    swap = make_swap(chains, deposit=5)
    swap.pledge(0)
    with chains[0].reverts("escrow: delay not over"):
        swap.escape(0)
    chains[0].mine(ESCAPE)
    swap.escape(0)
    assert swap.held() == [1_000] * 4
    with chains[0].reverts("escrow: nothing locked"):
        swap.escape(0)


@pytest.mark.slow
def test_ids_match_the_python_implementation(chains: Chains) -> None:
    swap, here = make_swap(chains, deposit=3), chains[0]
    leg = replace(swap.legs[1], vault=b"\x01" * 20, market=b"\x02" * 32)
    assert here.call("Escrow", "leg_hash", leg.struct).value == leg.hash
    for count in range(1, 17):
        flow = Flow.of(NETWORK, swap.terms, [replace(leg, amount=at + 1) for at in range(count)])
        structs = [flow_leg.struct for flow_leg in flow.legs]
        assert here.call("Escrow", "flow_id", flow.terms.struct, structs).value == flow.id


def lock(env: ContractEnv, token: str, amount: int) -> Flow:
    leg = FlowLeg(
        chain=ChainId(env.chain),
        escrow=env.at["Escrow"],
        payer=env.actor("alice"),
        token=env.at[token],
        amount=amount,
        receiver=word(env.actor("bob")),
    )
    env.call(token, "mint", env.actor("alice"), amount)
    env.call(token, "approve", env.at["Escrow"], amount, sender="alice")
    flow = Flow.of(NETWORK, FlowTerms(EPOCH, 0, 0, env.now + LOCK_S), [leg])
    env.call("Escrow", "prepare", *flow.entry(0), sender="alice")
    return flow


def test_fee_on_transfer_and_reentrant_tokens_are_harmless(chains: Chains) -> None:
    env = chains[0]
    env.deploy_source("FeeToken", HOSTILE / "FeeToken.vy", 1)
    with env.reverts("escrow: token takes a fee"):
        lock(env, "FeeToken", 10)
    env.deploy_source("ReentrantToken", HOSTILE / "ReentrantToken.vy")
    locked = lock(env, "ReentrantToken", 10)
    flow, leg = locked.id, locked.legs[0]
    leaf = leaves.FLOW_OUTCOME.leaf(*env.place("Escrow"), flow=flow, outcome=COMMIT, late=0)
    env.call("Escrow", "settle", *env.proven(leaf), flow, COMMIT, 0)
    again = encode_call("Escrow", "pay", flow, leg.struct)
    env.call("ReentrantToken", "arm", env.at["Escrow"], again)
    env.call("Escrow", "pay", flow, leg.struct)
    assert env.call("ReentrantToken", "successes").value == 0
    assert env.call("ReentrantToken", "balanceOf", env.actor("bob")).value == 10
