"""Real contracts on one chain, and the rules that derive decisions from their logs."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from keeper.chain.index.observation import ObservationBody, SeenCommitment, SeenHead, SeenPrice
from keeper.chain.index.table import FOLDING, IndexedLog, Table
from keeper.common.hashing import keccak
from keeper.common.units import ChainId, symbol
from keeper.contracts.calls import BY_VOTES, NEEDS_VOTES, decision_call, decision_call_by_votes
from keeper.contracts.port import Call
from keeper.contracts.releases import CURRENT_VERSION
from keeper.settings.network import GENERATION_2, ChainSpec, Feed, NetworkSpec, Token
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.snapshot.clearing.conservation import imbalances
from keeper.snapshot.clearing.credit import CreditRule
from keeper.snapshot.clearing.release import ReleaseRule
from keeper.snapshot.clearing.transfer import TransferRule
from keeper.snapshot.clearing.veto import VetoRule
from keeper.snapshot.committee.rotation import CommitteeRule, rotation_in
from keeper.snapshot.competition.award import AwardRule
from keeper.snapshot.competition.state import AwardState, decode
from keeper.snapshot.decisions import AttachedObservation, CutBlock, Decision
from keeper.snapshot.derive import derive, genesis
from keeper.snapshot.types import EpochSetting, MissingInputs, Snapshot
from keeper.transactions.calls import contract_address
from tests.support.contracts import (
    E8,
    EPOCH,
    ETH_USD,
    ETHER,
    NETWORK,
    ContractEnv,
    Receipt,
    Reverted,
    account_id,
    address_of,
    build_env,
    keep_root,
    perps_args,
    voted,
)
from tests.support.models.clearing import ClearingEnv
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
        state = rotation_in(self.snapshot.state.rules)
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
