"""The relayer authorizes a decision with a seal, or with the view's finality votes if required."""

from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

from keeper.chain.index.table import FOLDING, IndexedLog
from keeper.common.crypto.merkle import merkle_root
from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.contracts import leaves
from keeper.contracts.calls import decision_call
from keeper.contracts.leaves import LeafKind
from keeper.network.duties.authorization import (
    SEAL_WAIT_S,
    Authorizations,
    build_decision_call,
    needs_votes,
)
from keeper.settings.network import GENERATION_2, ChainSpec, NetworkSpec
from keeper.settings.rules import RULE_SET
from keeper.snapshot.archive import Archive
from keeper.snapshot.decisions import Decision
from keeper.snapshot.derive import genesis
from keeper.transactions.request import Status, TaskOutcome, TransactionRequest
from p2p.types import Certificate, Kind, Proposal
from p2p.wire import digest_of
from tests.support.consensus.memory_log import MemoryLog
from tests.support.contracts import (
    EPOCH,
    NETWORK,
    USD,
    ContractEnv,
    account_id,
    compact,
    fund,
    make_seal,
    vote_digest,
)
from tests.support.models.snapshots import FIRST_SPEC, setting

VIEW = 5


@dataclass
class Chain:
    """A chain that executes transactions immediately and indexes their logs."""

    env: ContractEnv
    table: Any = FOLDING
    sent: list[str] = field(default_factory=list)

    def do(self, to: bytes, data: bytes) -> None:
        _, logs = self.env.send(to, data, self.env.actor("keeper"))
        self.table = self.table.apply(IndexedLog(*log) for log in logs)

    async def submit(
        self, request: TransactionRequest, *, wait_for_finality: bool = True
    ) -> TaskOutcome:
        self.sent.append(request.why)
        self.do(request.to, request.data)
        return TaskOutcome(request.key, Status.SUCCEEDED)

    @property
    def index(self) -> Any:
        return SimpleNamespace(newest=SimpleNamespace(table=self.table))


def make_decision(env: ContractEnv, kind: LeafKind, name: str, *fields: Any) -> Decision:
    leaf = kind.leaf(*env.place(name), *fields)
    return Decision(kind.name, ChainId(env.chain), env.at[name], leaf, leaf, fields)


async def test_votes_replace_seals_once_the_key_is_revoked(env: ContractEnv) -> None:
    names = ("Committee", "Snapshots", "Vault")
    spec = ChainSpec(ChainId(env.chain), tuple((name, env.at[name]) for name in names))
    network = NetworkSpec(
        NETWORK, 0, 500, spec.id, (spec,), generation=GENERATION_2, rule_set=RULE_SET
    )
    fund(env, "rich", 9 * USD)
    rich, poor = (account_id(env.actor(actor)) for actor in ("rich", "poor"))
    move = (rich, poor, env.at["DevToken"], 9 * USD, 1, env.now + 99)
    revocation = make_decision(env, leaves.REVOCATION_LEAF, "Committee", EPOCH)
    transfer = make_decision(env, leaves.TRANSFER_LEAF, "Vault", *move)

    before = genesis(setting())
    header = replace(before.header, epoch=EPOCH, view=VIEW)
    snapshot = replace(before, header=header, decisions=(revocation, transfer))
    top = leaves.header_leaf(NETWORK, EPOCH, VIEW, header.hash())
    root = merkle_root((top, revocation.leaf, transfer.leaf))
    archive, log = Archive(Store(":memory:")), MemoryLog()
    archive.add(b"digest", replace(snapshot, root=root), 1)
    block = Proposal(EPOCH, VIEW, VIEW - 1, keccak(b"parent"), 7, b"", root, (), (), 0, bytes(64))
    digest = digest_of(block)
    vote = vote_digest(EPOCH, keccak(b"config"), int(Kind.FINALIZE), VIEW, digest)
    signed = tuple(b"".join(compact(ContractEnv.key(f"operator {i}"), vote)) for i in range(3))
    chain: Any = Chain(env)
    authorizations = Authorizations(network, archive, log, {spec.id: chain}, chain)
    assert authorizations.view_for_decision(revocation) is None, (
        "nobody has voted for that view yet"
    )
    log.write((block, Certificate(EPOCH, Kind.FINALIZE, VIEW, digest, 0b111, signed)))

    for view, ticks in enumerate((0, 2 * SEAL_WAIT_S - 1, 2 * SEAL_WAIT_S), start=VIEW):
        authorizations.on_final(replace(before, header=replace(header, view=view, tick=ticks)))
        is_overdue = ticks == 2 * SEAL_WAIT_S
        assert (authorizations.view_for_decision(transfer) is not None) == is_overdue
    archive.add_seal(VIEW, make_seal(env.group, EPOCH, VIEW, root)[3:], 1)
    sealed = authorizations.view_for_decision(transfer)
    assert sealed is not None
    assert sealed.votes is None

    for decision in (revocation, transfer):
        view = authorizations.view_for_decision(decision)
        assert view is not None
        assert view.votes is not None, "the first one ended all seals"
        await authorizations.store_root_if_needed(decision, view, 9)
        call = build_decision_call(network, decision, view)
        chain.do(call.to, call.data)
    assert chain.sent == ["keep a root by votes"]
    assert env.call("Vault", "balance_of", poor, env.at["DevToken"]).value == 9 * USD


def test_contracts_of_the_first_release_take_a_seal_for_a_change_of_committee() -> None:
    kind = leaves.COMMITTEE_CHANGE.name
    change = Decision(kind, ChainId(1), bytes(20), b"", bytes(32), (2, 3, bytes(32), bytes(32), 4))
    assert needs_votes(FIRST_SPEC, change) is False
    assert needs_votes(setting().network, change)
    call = decision_call(change, (1, 5, bytes(32), 0, 0, 0), ())
    assert call.data[:4].hex() == "738053a3", "as that release deployed it"
