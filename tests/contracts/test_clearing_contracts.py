"""The deployed contracts accept every decision that the rules derive from their logs.

Vyper contracts in memory ─ logs ─▶ Table ─▶ derive ─▶ decisions ─▶ calls.py ─▶ contracts
"""

from collections.abc import Iterable, Iterator
from copy import copy
from dataclasses import dataclass, field, replace

import pytest

from keeper.chain.index.observation import ObservationBody, SeenCommitment, SeenHead, SeenPrice
from keeper.chain.index.table import FOLDING, IndexedLog, Table
from keeper.common.formulas.liquidation_size import bonus_ppm
from keeper.common.hashing import keccak
from keeper.common.units import ChainId, symbol
from keeper.contracts import leaves
from keeper.contracts.calls import (
    BY_VOTES,
    NEEDS_VOTES,
    decision_call,
    decision_call_by_votes,
    execute,
)
from keeper.contracts.port import Call
from keeper.contracts.records.bonds import bonds
from keeper.contracts.records.positions import pool_account
from keeper.contracts.records.vault import withdraw_requests
from keeper.contracts.releases import CURRENT_VERSION
from keeper.settings.network import GENERATION_2, ChainSpec, Feed, NetworkSpec, Token
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.snapshot.clearing.conservation import imbalances
from keeper.snapshot.clearing.credit import CreditRule
from keeper.snapshot.clearing.release import ReleaseRule
from keeper.snapshot.clearing.transfer import TransferRule
from keeper.snapshot.clearing.veto import VetoRule
from keeper.snapshot.committee.rotation import CommitteeRule, rotation_of
from keeper.snapshot.competition.award import AwardRule
from keeper.snapshot.competition.bids import Bid, make_vector
from keeper.snapshot.competition.rounds import COMMIT_VIEWS, REVEAL_VIEWS
from keeper.snapshot.competition.state import AwardState, decode
from keeper.snapshot.decisions import AttachedObservation, CutBlock, Decision
from keeper.snapshot.derive import EpochSetting, MissingInputs, Snapshot, derive, genesis
from keeper.transactions.calls import contract_address
from tests.support.contracts import (
    E8,
    EPOCH,
    ETH_USD,
    ETHER,
    NETWORK,
    USD,
    ContractEnv,
    Receipt,
    Reverted,
    account_id,
    address_of,
    build_env,
    close,
    keep_root,
    perps_args,
    set_price,
    trade,
    voted,
)
from tests.support.models.clearing import CREDIT_LIFE_S, ClearingEnv
from tests.support.releases.released_contracts import creation_data, released_abi

USDC = symbol("USDC")
MEMBER_NAMES = tuple(f"member {i}" for i in range(4))
MEMBERS = tuple(address_of(ContractEnv.key(name)) for name in MEMBER_NAMES)
START = 1_700_000_000
RATES = (50_000, 30_000, 500, 25_000, 10_000)
"""Initial margin, maintenance margin, fee, maximum bonus and funding, as on a devnet."""


@dataclass
class Net:
    """One in-memory chain (`env`) with the production snapshot derivation."""

    env: ContractEnv = field(default_factory=build_env)
    table: Table = FOLDING
    number: int = 0
    tick: int = 0
    bodies: dict[bytes, bytes] = field(default_factory=dict)
    commitments: tuple[SeenCommitment, ...] = ()
    reveals: tuple[bytes, ...] = ()
    eth: int = 2_000
    version: int = CURRENT_VERSION
    """That of the venue and its awards."""

    def __post_init__(self) -> None:
        env = self.env
        deployer = env.actor("deployer")
        self._deploy("Awards", env.at["Snapshots"])
        self._deploy("Rounds")
        nonce = env.nonce(deployer)
        self._deploy(
            "Perps",
            *perps_args(
                env,
                house=account_id(contract_address(deployer, nonce)),
                receivers=[account_id(bytes(19) + bytes([at])) for at in range(4)],
                markets=[
                    (ETH_USD, env.at["ETH feed"], 3600, 8, *RATES, 1_000 * E8, 5_000, 500_000)
                ],
            ),
        )
        env.call("Awards", "bind", env.at["Perps"], sender="deployer")
        self.chain = ChainId(env.chain)
        names = ("Committee", "Snapshots", "Bonds", "Awards", "Perps", "Vault")
        spec = ChainSpec(
            self.chain,
            tuple(sorted((name, env.at[name]) for name in names)),
            (Token(USDC, env.at["DevToken"], 6),),
            tuple(Feed(market, bytes(20)) for market in sorted((ETH_USD, USDC))),
            finality_depth=0,
            version=self.version,
        )
        self.network = NetworkSpec(
            NETWORK,
            START * 1000,
            500,
            self.chain,
            (spec,),
            generation=GENERATION_2,
            rule_set=RULE_SET,
        )
        clearing = (TransferRule(), ReleaseRule(), CreditRule())
        rules = (*clearing, AwardRule(), VetoRule(), CommitteeRule())
        parameters = Parameters.devnet([self.chain])
        digest, config = keccak(b"digest"), keccak(b"config")
        self.setting = EpochSetting(
            self.network, parameters, digest, 1, config, MEMBERS, 1, 3, rules
        )
        self.snapshot: Snapshot = genesis(self.setting)
        admin = env.actor("admin")  # a pool gets no credit without a member's bond
        self.call("Bonds", "join", admin, b"peer", sender=MEMBER_NAMES[0], value=100 * ETHER)

    def _deploy(self, name: str, *args: object) -> None:
        if self.version == CURRENT_VERSION:
            self.env.deploy(name, *args)
        else:
            data = creation_data(name, self.version, *args)
            self.env._deploy(name, data, released_abi(name, self.version))

    def call(self, *args: object, sender: str = "anyone", value: int = 0) -> Receipt:
        """Call a contract and index its logs."""
        name, function, *rest = args
        receipt = self.env.call(str(name), str(function), *rest, sender=sender, value=value)
        self._index(receipt.logs)
        return receipt

    def at(self, ref: CutBlock) -> Table:
        return self.table

    pass_views = ClearingEnv.pass_views
    run = ClearingEnv.run

    def view(self) -> Snapshot:
        """Decide one view on the chain as it is."""
        self.env.mine(1, self.number % 2)  # two views a second
        self.number += 1
        now = self.env.now
        self.tick = max(self.tick + 1, 2 * (now - START))
        head = SeenHead(self.chain, self.env.block, keccak(b"h"), self.table.root, now)
        prices = tuple(
            SeenPrice(market, price, now)
            for market, price in sorted(((ETH_USD, self.eth * E8), (USDC, E8)))
        )
        body = ObservationBody(self.tick, (head,), prices, self.commitments, self.reveals)
        observed = [AttachedObservation(i, address, body) for i, address in enumerate(MEMBERS)]
        result = derive(
            self.setting, self, self.snapshot, self.number, self.tick, observed, self.bodies
        )
        assert not isinstance(result, MissingInputs)
        self.snapshot, _ = result
        rules = self.snapshot.state.rules
        assert imbalances(self.network, {self.chain: self.table}, rules) == ()
        return self.snapshot

    @property
    def thefts(self) -> tuple[int, ...]:
        """The epochs whose group key is known to be stolen."""
        state = rotation_of(self.snapshot.state)
        return () if state is None else state.stolen

    def only(self, kind: str) -> Decision:
        (decision,) = [d for d in self.snapshot.decisions if d.kind == kind]
        return decision

    def send(self, call: Call, sender: str = "anyone") -> None:
        """Send calldata as an executor would, and index the logs."""
        _, logs = self.env.send(call.to, call.data, self.env.actor(sender))
        self._index(logs)

    def _index(self, logs: Iterable[tuple[bytes, tuple[bytes, ...], bytes]]) -> None:
        """Index logs as of the block that the next view sees first."""
        self.table = self.table.apply(IndexedLog(*log, self.env.block + 1) for log in logs)

    def bring(self, decision: Decision) -> None:
        """Submit a decision under a seal, or under votes if a seal is not accepted."""
        sealed = self.env.seal(decision.leaf)
        proof = sealed.proof(decision.leaf)
        if decision.kind in BY_VOTES:
            fields, sigs = voted(sealed.seal[2], view=self.env.view)
            self.send(decision_call_by_votes(decision, (*fields, sigs), proof))
            return
        if self.env.call("Committee", "group_key", EPOCH).value:
            try:
                self.send(decision_call(decision, sealed.seal, proof))
                return
            except Reverted as refused:
                if str(refused) != NEEDS_VOTES:
                    raise
        self.send(decision_call(decision, keep_root(self.env, sealed).seal, proof))

    def settle(self) -> None:
        """Decide views until nothing is left to transfer."""
        self.run(12, ["Transfer"])

    def balance(self, account: bytes) -> int:
        token = self.env.at["DevToken"]
        return int(self.env.call("Vault", "balance_of", account, token).value)

    @property
    def competition(self) -> AwardState:
        return decode(self.snapshot.state.rules["award"])


def fund(net: Net, account: bytes, amount: int) -> None:
    token = net.env.at["DevToken"]
    net.call("DevToken", "mint", net.env.actor("bank"), amount, sender="bank")
    net.call("DevToken", "approve", net.env.at["Vault"], amount, sender="bank")
    net.call("Vault", "deposit_for", account, token, amount, sender="bank")


@pytest.fixture(scope="module")
def opened() -> Net:
    """Return a chain on which alice holds 4 ETH long within a certified credit."""
    net = Net()
    alice = account_id(net.env.actor("alice"))
    fund(net, alice, 1_000 * USD)
    fund(net, pool_account(net.network, net.chain), 5_000 * USD)
    net.call("Perps", "request_credit", 0, 410 * USD, sender="alice")
    for _ in range(net.setting.parameters.clearing.netting_ticks):
        for credit in net.view().decisions:  # for alice and for the liquidity pool
            net.bring(credit)
    trade(net.env, "alice", 4 * E8, call=net.call)
    return net


@pytest.fixture
def net(opened: Net) -> Iterator[Net]:
    with opened.env.anchor():
        yield copy(opened)


def test_release_and_transfer_on_real_contracts(net: Net) -> None:
    alice = account_id(net.env.actor("alice"))
    net.eth = 2_100
    set_price(net.env, "ETH", 2_100)
    close(net.env, "alice", 4 * E8, call=net.call)
    before = net.balance(alice)
    net.settle()
    profit = net.balance(alice) - before
    assert 390 * USD < profit < 400 * USD  # 400 less the venue's fees
    for _ in range(CREDIT_LIFE_S):
        net.env.mine()
    token = net.env.at["DevToken"]
    to = net.env.actor("alice")
    net.call("Vault", "request_withdraw", 0, token, before + profit, to, sender="alice")
    spec = net.network.chain(net.chain)
    assert [r.amount for r in withdraw_requests(spec, net.table)] == [before + profit]
    net.view()
    net.bring(net.only("Release"))
    assert net.balance(alice) == 0
    assert list(withdraw_requests(spec, net.table)) == []


def auction(net: Net, keepers: list[bytes]) -> Decision:
    """Let keepers bid falling prices for the one open task."""
    (task,) = net.competition.tasks
    vectors = [
        make_vector(
            net.competition.collecting,
            keeper,
            [Bid(task.target.subject, task.reserve + 9 - i)],
            bytes(32),
        )
        for i, keeper in enumerate(keepers)
    ]
    net.commitments = tuple(sorted(SeenCommitment(v.view, v.bidder, v.commitment) for v in vectors))
    net.pass_views(COMMIT_VIEWS)
    net.bodies = {vector.commitment: vector.encode() for vector in vectors}
    net.commitments, net.reveals = (), tuple(sorted(net.bodies))
    net.view()
    net.reveals = ()
    return net.only("Award")


def make_liquidatable(net: Net, price: int = 1_820) -> list[bytes]:
    """Bond two keepers and let the price fall until alice is liquidatable."""
    keepers = [net.env.actor(f"keeper {i}") for i in range(2)]
    for i in range(2):
        admin = net.env.actor("admin")
        net.call("Bonds", "join", admin, b"peer", sender=f"keeper {i}", value=100 * ETHER)
    spec = net.network.chain(net.chain)
    assert {b.free for b in bonds(spec, net.table).values()} == {100 * ETHER}
    net.eth = price
    set_price(net.env, "ETH", price)
    net.view()
    return keepers


def test_winner_executes_by_certificate_and_is_paid(net: Net) -> None:
    keepers = make_liquidatable(net)
    award = auction(net, keepers)
    net.env.mine(net.setting.parameters.competition.start_blocks + 1)
    sealed = keep_root(net.env, net.env.seal(award.leaf))
    receiver, size = account_id(keepers[0]), net.competition.awards[0].task.size
    call = execute(award, sealed.seal, sealed.proof(award.leaf), size, receiver)
    with pytest.raises(Reverted):
        net.send(call, "keeper 1")
    net.send(call, "keeper 0")
    net.settle()
    assert net.competition.awards == ()
    assert net.balance(receiver) > 0
    assert net.snapshot.margins[account_id(net.env.actor("alice"))].healthy


@pytest.mark.parametrize("venues_own", [False, True], ids=["as computed", "as in 0.1.0"])
def test_an_account_pays_the_bonus_that_was_used_to_size_its_liquidation(
    net: Net, venues_own: bool
) -> None:
    """The account then ends at the target health. With the venue's fixed bonus, it ends below."""
    keepers = make_liquidatable(net, 1_863)
    award = auction(net, keepers)
    net.env.mine(net.setting.parameters.competition.start_blocks + 1)
    rules, alice = net.setting.parameters.liquidation, account_id(net.env.actor("alice"))
    margin, task = net.snapshot.margins[alice], net.competition.awards[0].task
    computed = bonus_ppm(margin.equity, margin.requirement, rules)
    assert award.fields[13] == computed < rules.bonus_max_ppm
    if venues_own:
        fields = (*award.fields[:13], 10**6, *award.fields[14:])
        leaf = leaves.AWARD_WITH_PRICE_LEAF.leaf(*net.env.place("Awards"), *fields)
        award = replace(award, fields=fields, leaf=leaf)
    before = net.env.call("Perps", "realised", account_id(keepers[0])).value
    sealed = keep_root(net.env, net.env.seal(award.leaf))
    receiver = account_id(keepers[0])
    proof = sealed.proof(award.leaf)
    net.send(execute(award, sealed.seal, proof, task.size, receiver), "keeper 0")
    bonus = net.env.call("Perps", "realised", receiver).value - before + award.fields[5]
    assert abs(bonus - task.value * (25_000 if venues_own else computed) // 10**6) <= 1
    after = net.view().margins[alice].health_ppm
    assert (after + 100 >= rules.target_health_ppm) is not venues_own


def test_execution_by_a_later_rank_penalises_the_absent_winner(net: Net) -> None:
    keepers = make_liquidatable(net)
    award = auction(net, keepers)
    rules = net.setting.parameters.competition
    net.env.mine(rules.start_blocks + rules.exclusive_blocks + 1)
    sealed = keep_root(net.env, net.env.seal(award.leaf))
    receiver, size = account_id(keepers[1]), net.competition.awards[0].task.size
    net.send(execute(award, sealed.seal, sealed.proof(award.leaf), size, receiver), "keeper 1")
    net.view()
    assert [(m.keeper, m.count) for m in net.competition.missed] == [(keepers[0], 1)]
    net.bring(net.only("Penalty"))
    stakes = bonds(net.network.chain(net.chain), net.table)
    assert stakes[keepers[0]].amount == 100 * ETHER - award.fields[12]


def test_the_task_of_a_recovered_account_is_voided_by_attestation(net: Net) -> None:
    keepers = make_liquidatable(net)
    award = auction(net, keepers)
    fund(net, account_id(net.env.actor("alice")), 2_000 * USD)
    net.view()
    net.bring(net.only("Attestation"))
    net.env.mine(net.setting.parameters.competition.start_blocks)
    sealed = keep_root(net.env, net.env.seal(award.leaf))
    call = execute(award, sealed.seal, sealed.proof(award.leaf), 4 * E8, b"\1" * 32)
    with pytest.raises(Reverted, match="task is done"):
        net.send(call, "keeper 0")
    net.view()
    assert net.competition.awards == ()


def test_an_unrevealed_commitment_is_penalised_on_the_hub(net: Net) -> None:
    keepers = make_liquidatable(net)
    vector = make_vector(net.competition.collecting, keepers[0], [Bid(bytes(32), 1)], bytes(32))
    net.commitments = (SeenCommitment(vector.view, keepers[0], vector.commitment),)
    net.pass_views(COMMIT_VIEWS)
    net.commitments = ()
    net.pass_views(REVEAL_VIEWS)
    penalty = net.only("Penalty")
    net.bring(penalty)
    amount = penalty.fields[2]
    assert isinstance(amount, int)
    stakes = bonds(net.network.chain(net.chain), net.table)
    assert stakes[keepers[0]].amount == 100 * ETHER - amount
    assert net.view().state.outstanding == tuple(
        d for d in net.snapshot.state.outstanding if d.kind != "Penalty"
    )


def test_a_decision_with_one_changed_field_is_refused(net: Net) -> None:
    net.call("Perps", "request_credit", 0, 100 * USD, sender="bob")
    fund(net, account_id(net.env.actor("bob")), 1_000 * USD)
    net.view()
    credit = net.only("Credit")
    forged = replace(credit, fields=(credit.fields[0], 900 * USD, *credit.fields[2:]))
    with pytest.raises(Reverted, match="invalid Merkle proof"):
        net.bring(forged)
    net.bring(credit)


def test_a_large_transfer_without_consensus_is_stopped(net: Net) -> None:
    # A stolen group key can seal anything, but the transfer is not in the members' state.
    env, token = net.env, net.env.at["DevToken"]
    rich, thief = account_id(env.actor("rich")), account_id(env.actor("thief"))
    fund(net, rich, 150_000 * USD)
    net.view()
    move = {
        "source": rich,
        "to": thief,
        "token": token,
        "amount": 120_000 * USD,
        "nonce": 10**6,
        "expiry": env.now + 99,
    }
    leaf = leaves.TRANSFER_LEAF.leaf(*env.place("Vault"), **move)
    net.call("Vault", "transfer", *env.proven(leaf), *move.values())
    assert net.balance(rich) == 30_000 * USD
    net.view()
    stop = net.only("Stop")
    assert [d for d in net.view().decisions if d.kind == "Stop"] == []  # already pending
    net.bring(stop)
    assert (net.balance(rich), net.balance(thief)) == (150_000 * USD, 0)
    net.view()
    assert [d for d in net.snapshot.state.outstanding if d.kind == "Stop"] == []


def test_an_agreed_large_release_is_delayed_but_not_stopped(net: Net) -> None:
    env, token = net.env, net.env.at["DevToken"]
    fund(net, account_id(env.actor("rich")), 150_000 * USD)
    to = env.actor("payee")
    net.call("Vault", "request_withdraw", 0, token, 120_000 * USD, to, sender="rich")
    net.view()
    release = net.only("Release")
    net.bring(release)
    for _ in range(3):
        assert not [d for d in net.view().decisions if d.kind == "Stop"]
    for _ in range(2):
        env.mine(25)
        net.call("Vault", "finish", release.leaf)
    assert env.call("DevToken", "balanceOf", to).value == 120_000 * USD
    assert not [d for d in net.view().decisions if d.kind == "Stop"]
