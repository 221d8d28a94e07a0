"""Contracts as bytecode, the real derivation, and modelled members that deliver its decisions.

moves.py adds attackers to this network, and economy.py adds traders and liquidators.
"""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cache

from keeper.chain.index.observation import ObservationBody, SeenCommitment, SeenHead, SeenPrice
from keeper.chain.index.table import Table
from keeper.common.crypto.merkle import merkle_proof
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts.calls import (
    BY_VOTES,
    SealTuple,
    decision_call,
    decision_call_by_votes,
    execute,
)
from keeper.contracts.port import Call
from keeper.contracts.records.events import leaf_used, rows, unsigned
from keeper.contracts.records.ledger import decode as decode_ledger
from keeper.contracts.records.pool import PoolRequest
from keeper.contracts.records.positions import LEDGER_STATE, SystemAccount, system_account
from keeper.contracts.records.vault import queued_leaves
from keeper.margin.breaker import BreakerLevel
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.plan_parameters import main_set
from keeper.network.epoch.member import rules
from keeper.settings.network import GENERATION_2, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.snapshot.breaker_levels import GRADED_TOPIC
from keeper.snapshot.clearing.breakers import decode
from keeper.snapshot.committee.rotation import is_closed, rotation_in
from keeper.snapshot.competition.bids import Bid, BidVector, make_vector
from keeper.snapshot.competition.state import AwardState
from keeper.snapshot.competition.state import decode as decode_auctions
from keeper.snapshot.decisions import AttachedObservation, CutBlock, Decision
from keeper.snapshot.derive import derive, genesis
from keeper.snapshot.feed_prices import differing_feeds, newest_prices
from keeper.snapshot.queries import account_requests
from keeper.snapshot.queries.objects import AccountRequest
from keeper.snapshot.queries.outcomes import RecentOutcomes
from keeper.snapshot.reports.member import member_report
from keeper.snapshot.types import EpochSetting, MissingInputs, Snapshot
from p2p.consensus.quorum import faults, quorum
from tests.support.campaign.bitcoin import Coins
from tests.support.campaign.chains import START, Chain
from tests.support.campaign.committee import FOUNDER_BOND, SoloCommittee
from tests.support.campaign.invariants import Violation, require
from tests.support.campaign.quotes import Quotes
from tests.support.contracts import (
    E8,
    ETH_USD,
    NETWORK,
    ContractEnv,
    Reverted,
    account_id,
    address_of,
)

LATE = (
    *("decision used", "decision expired", "no such request", "a newer request is open"),
    *("balance too low", "older change", "nothing queued", "wrong exit"),
    *("no exit under way", "seal: not valid", "no such key", "proposed already"),
    *("committee: older view", "not the current epoch", "breaker:", "halted"),
    *("order pending", "order is not open", "standby: claimed already", "standby: not locked"),
    "awards: task is done",  # the execution of a voided award was not final yet
    *("not about this exit", "an order waits"),  # the wording of released contracts
)
"""Reasons for which a contract may refuse an honest decision that comes late."""
NEEDS_VOTES = "seal: needs votes"


def _committed(snapshot: Snapshot) -> set[tuple[int, PoolRequest]]:
    """Return each (chain, request) that a pool has accepted and not priced yet."""
    pools = decode_ledger(snapshot.state.rules[LEDGER_STATE]).pool_shares
    return {(chain, request) for chain, pool in pools.items() for request in pool.committed}


class ModelledNetwork(ABC):
    """See the module. The first chain is the hub, and `at` is always an index into `chains`."""

    founder_bond = FOUNDER_BOND

    def __init__(self, chains: list[Chain]) -> None:
        self.chains, self.counts = chains, Counter[str]()
        self.now, self.view_number, self.tick = START, 0, 0
        self.report_delay_s = 0
        """The age from which members see an unfinalized block."""
        self.omitted: set[bytes] = set()
        """The markets for which the leader reports no price. It attaches only a quorum."""
        self.approvals: set[bytes] = set()
        """The subjects that every member approves."""
        self.disturbed = START
        """When a chain was last halted or cursed, or a stolen key last worked."""
        self.calm_since = START
        """The same, or when a breaker last held anything back."""
        self.parameters, specs = self._parameters(), tuple(chain.spec for chain in self._followed)
        place = (NETWORK, START * 1_000, 500, specs[0].id, specs, self.parameters.encode())
        self.network = NetworkSpec(*place, rule_set=RULE_SET, generation=GENERATION_2)
        self.council = SoloCommittee()
        self.chains[0].index(self.council.bond(self.chains[0].env, self.founder_bond))
        self.setting = self._setting()
        self.snapshot: Snapshot = genesis(self.setting)
        self.sealed: dict[bytes, tuple[SealTuple, tuple[bytes, ...]]] = {}
        self.delayed: set[bytes] = set()
        """Leaves that the relayers have skipped once."""
        self.ordered: set[tuple[int, str]] = set()
        """(chain, trader) with orders that wait for a fill."""
        self.triggers: set[tuple[int, str, int]] = set()
        """(chain, trader, side) of the triggers in ETH that may still be set."""
        self.vectors: list[BidVector] = []
        self.bodies: dict[bytes, bytes] = {}
        """The revealed bids that every member reports, by their commitment."""
        self.new_loans = Counter[bytes]()
        """Account → the µUSD that pools accepted from it in the last view."""
        self.lent = Counter[bytes]()
        """The same over all views."""
        self.insurance = system_account(self.network, SystemAccount.INSURANCE)
        self.quotes = Quotes(self)

    @abstractmethod
    def let_pass(self, seconds: int) -> None:
        """Advance time, with at least one view."""

    @abstractmethod
    def _marks(self) -> dict[bytes, int]:
        """Return the price that members observe in each market."""

    def _readings(self, at: int) -> list[SeenPrice]:
        """Return what members read from one chain's feeds."""
        return [SeenPrice(market, price, self.now) for market, price in self._marks().items()]

    def _is_late(self) -> bool:
        """Return whether the relayers skip a decision for one view."""
        return False

    def _parameters(self) -> Parameters:
        """Return the set for main networks, with seats to spare."""
        timings = {
            chain.spec.id: BlockTiming(int(1_000 * chain.block_s), chain.final_s)
            for chain in self.chains
        }
        parameters = main_set(Parameters.devnet(list(timings)), timings)
        return replace(parameters, rotation=replace(parameters.rotation, seats=31))

    @property
    def _followed(self) -> list[Chain | Coins]:
        return [*self.chains]

    @staticmethod
    @cache
    def id(who: str) -> bytes:
        """Return a person's account, which is the same on every chain."""
        return account_id(address_of(ContractEnv.key(who)))

    # --- chains

    def send(self, at: int, name: str, function: str, *args: object, sender: str = "anyone") -> str:
        """Send a transaction; return why it was refused, or an empty string."""
        chain = self.chains[at]
        if chain.halted:
            return "halted"
        try:
            chain.index(chain.env.call(name, function, *args, sender=sender).logs)
        except Reverted as refused:
            return str(refused)
        return ""

    def submit(self, at: int, call: Call, sender: str = "anyone") -> str:
        """Send a sealed call as `send` does, and record what it released from the vault."""
        chain = self.chains[at]
        if chain.halted:
            return "halted"
        before = self.held(at)
        try:
            chain.index(chain.env.send(call.to, call.data, chain.env.actor(sender))[1])
        except Reverted as refused:
            return str(refused)
        if before > self.held(at):
            chain.out.append((chain.env.now, before - self.held(at)))
        return ""

    def fund(self, at: int, account: bytes, amount: int) -> bool:
        """Deposit new dollars for an account; return whether the chain made a block for it."""
        env = self.chains[at].env
        if self.chains[at].halted:
            return False
        env.call("DevToken", "mint", env.actor("anyone"), amount)
        env.call("DevToken", "approve", env.at["Vault"], amount)
        assert not self.send(at, "Vault", "deposit_for", account, env.at["DevToken"], amount)
        self.chains[at].out.append((env.now, -amount))
        return True

    def balance(self, at: int, account: bytes) -> int:
        """Return an account's dollars in a vault."""
        env = self.chains[at].env
        return int(env.call("Vault", "balance_of", account, env.at["DevToken"]).value)

    def wallet(self, at: int, actor: str) -> int:
        """Return a person's dollars outside the contracts."""
        env = self.chains[at].env
        return int(env.call("DevToken", "balanceOf", env.actor(actor)).value)

    def held(self, at: int) -> int:
        """Return all dollars in a vault."""
        env = self.chains[at].env
        return int(env.call("DevToken", "balanceOf", env.at["Vault"]).value)

    def size(self, at: int, actor: str) -> int:
        """Return the absolute size of a person's position."""
        env = self.chains[at].env
        return abs(int(env.call("Perps", "position", self.id(actor), ETH_USD).values[0][0]))

    def order(self, at: int, actor: str, size: int, *, closes: bool = False) -> bool:
        """Place an order; return whether the venue took it."""
        if not size or self.send(at, "Perps", "order", 0, ETH_USD, size, closes, 0, sender=actor):
            return False
        self.ordered.add((at, actor))
        return True

    def set_trigger(self, at: int, actor: str, side: int, price: float, share_ppm: int) -> bool:
        """Set a trigger below (side 0) or above a price; return whether the venue took it."""
        terms = share_ppm << 64 | int(price * E8)
        if self.send(at, "Perps", "set_trigger", 0, side, terms, sender=actor):
            return False
        self.triggers.add((at, actor, side))
        return True

    def ask(self, at: int, actor: str, amount: int) -> str:
        """Request a withdrawal; return why that failed, or an empty string."""
        env = self.chains[at].env
        args = (0, env.at["DevToken"], amount, env.actor(actor))
        return self.send(at, "Vault", "request_withdraw", *args, sender=actor) if amount else "none"

    # --- keepers

    def pool_requests(self, at: int, actor: str) -> list[AccountRequest]:
        """Return what a keeper that remembers no outcome says about a lender's requests."""
        assert self.snapshot.cache is not None
        ledger = decode_ledger(self.snapshot.state.rules[LEDGER_STATE])
        inputs = self.snapshot.cache.context, self.chains[at].spec, ledger, self.id(actor)
        return list(account_requests.pool_requests(*inputs, RecentOutcomes()))

    def at(self, ref: CutBlock) -> Table | None:
        """Return the table at a block that members name, without what it may forget."""
        chain = next(followed for followed in self._followed if followed.spec.id == ref.chain)
        before = self.snapshot.cut.get(ref.chain)
        tables = (table for block, table in chain.blocks if block.hash == ref.hash)
        return next((table.prune(before.number if before else -1) for table in tables), None)

    def report(self, delay_s: int) -> bytes:
        """Return the report of a member that sees only the blocks of at least this age."""
        cut = self.snapshot.cut
        events = [
            chain.events(cut[chain.spec.id].number, self.now - delay_s)
            for chain in self.chains
            if chain.spec.id in cut
        ]
        return member_report(self.setting, self.snapshot, events, self.tick).encoded

    def _reports(self) -> dict[int, bytes]:
        """Return member → report, for the members whose observations the leader attaches."""
        return dict.fromkeys(range(len(self.setting.members)), self.report(self.report_delay_s))

    def _without_omitted(
        self, body: ObservationBody, by_chain: Mapping[ChainId, Sequence[SeenPrice]]
    ) -> ObservationBody:
        told = {
            chain: [seen for seen in readings if seen.market not in self.omitted]
            for chain, readings in by_chain.items()
        }
        return replace(body, prices=newest_prices(told), feeds=differing_feeds(self.network, told))

    def _check_view(self, parent: Snapshot, observed: list[AttachedObservation]) -> None:
        """Check the snapshot that was just derived from these inputs."""
        require(not self.snapshot.failures, "derivation", str(self.snapshot.failures))

    def _view(self) -> None:
        """Decide one view on the final blocks, and seal it."""
        heads = tuple(
            SeenHead(block.chain, block.number, block.hash, block.account_root, block.timestamp)
            for block in (chain.final(self.now) for chain in self._followed)
        )
        self.tick = max(self.tick + 1, 2 * (self.now - START))
        self.view_number += 1
        by_chain = {chain.spec.id: self._readings(at) for at, chain in enumerate(self.chains)}
        seen, feeds = newest_prices(by_chain), differing_feeds(self.network, by_chain)
        named = self.council.named(self.network, rotation_in(self.snapshot.state.rules), self.tick)
        commitments = (SeenCommitment(v.view, v.bidder, v.commitment) for v in self.vectors)
        bids = (tuple(sorted(commitments)), tuple(sorted(self.bodies)))
        body = ObservationBody(self.tick, heads, seen, *bids, next_key=named, feeds=feeds)
        body = self.quotes.reported(replace(body, approvals=tuple(sorted(self.approvals))))
        observed = [
            AttachedObservation(i, self.setting.members[i], replace(body, reports=report))
            for i, report in sorted(self._reports().items())
        ]
        if self.omitted:
            leader, *others = observed[: self.setting.quorum]
            observed = [replace(leader, body=self._without_omitted(leader.body, by_chain)), *others]
        inputs = (self.setting, self, self.snapshot, self.view_number, self.tick, observed)
        try:
            result = derive(*inputs, self.bodies)
        except (ArithmeticError, LookupError, ValueError) as error:
            raise Violation("derivation", repr(error)) from error
        assert not isinstance(result, MissingInputs)
        parent, self.snapshot = self.snapshot, result[0]
        self.new_loans = Counter()
        for _, request in _committed(self.snapshot) - _committed(parent):
            self.new_loans += Counter({request.account: request.lend})
        self.lent += self.new_loans
        self._check_view(parent, observed)
        for chain, ref in zip(self._followed, self.snapshot.header.cut, strict=True):
            chain.table = chain.table.prune(ref.number)
        if self.snapshot.decisions:
            leaves = self.snapshot.leaves(self.setting)
            seal = self.council.seal(self.view_number, self.snapshot.root)
            for place, decision in enumerate(self.snapshot.decisions, start=1):
                self.sealed[decision.leaf] = (seal, merkle_proof(leaves, place))
        self.quotes.note_view()
        if any(chain.halted for chain in self.chains):
            self.disturbed = self.now
        if decode(self.snapshot.state.rules["breakers"]).board or self.disturbed == self.now:
            self.calm_since = self.now

    @property
    def auctions(self) -> AwardState:
        """The agreed state of the auctions."""
        return decode_auctions(self.snapshot.state.rules["award"])

    def bid(self, bids: Mapping[str, Sequence[Bid]]) -> bool:
        """Commit to keepers' bids and reveal them; return whether a round was open."""
        view, hub = self.auctions.collecting, self.chains[0].env
        if not view:
            return False
        self.vectors = [make_vector(view, hub.actor(name), bids[name], bytes(32)) for name in bids]
        self.let_pass(1)
        while view in self.auctions.late:
            self.let_pass(1)
        self.bodies = {vector.commitment: vector.encode() for vector in self.vectors}
        self.let_pass(1)
        self.vectors, self.bodies = [], {}
        return True

    def award_call(self, decision: Decision, payee: bytes) -> Call:
        """Return the call that executes an award, with its view's votes if it names a price."""
        (seal, proof), size = self.sealed[decision.leaf], decision.fields[4]
        assert isinstance(size, int)
        if not self.network.contracts_on(decision.chain).award_names_price:
            return execute(decision, seal, proof, size, payee)
        view = seal[:3]
        return execute(decision, (*view, 0, 0, 0), proof, size, payee, self.council.votes(*view))

    def _setting(self) -> EpochSetting:
        """Return the constants of the current epoch."""
        members, epoch = self.council.members, self.council.epoch
        return EpochSetting(
            *(self.network, self.parameters, keccak(b"digest"), epoch, self.council.configs[epoch]),
            *(members, faults(len(members)), quorum(len(members)), rules(self.network)),
            lambda agreed: is_closed(epoch, agreed),
        )

    def _keep(self) -> None:
        """Do the keepers' and the governor's duties."""
        self._rotate()
        for decision in self.snapshot.state.outstanding:
            if decision.leaf not in self.delayed and self._is_late():
                self.delayed.add(decision.leaf)
            elif decision.kind != "Award" and decision.chain <= len(self.chains):
                self._deliver(decision)
        for at, chain in enumerate(self.chains):
            for leaf in queued_leaves(chain.table, chain.spec.vault):
                self.counts["finished"] += not self.send(at, "Vault", "finish", leaf)
            grades = rows(chain.table, chain.env.at["Breaker"], GRADED_TOPIC, 2, 3)
            by_votes = self.network.contracts_on(chain.spec.id).pauses_expire
            for (scope, action), data in list(grades):
                if unsigned(data, 0) == BreakerLevel.CURSED:
                    for voter in self.council.names if by_votes else ["deployer"]:
                        self.send(at, "Breaker", "lift", scope, action[-1], sender=voter)
                    self.disturbed = self.calm_since = self.now

    def _rotate(self) -> None:
        """Activate the next committee where its timelock is over, and begin its epoch."""
        rotation = rotation_in(self.snapshot.state.rules)
        if rotation is None or not rotation.group_key:
            return
        seats = [member.address for member in rotation.selected]
        for at in range(len(self.chains)):
            self.counts["seated"] += not self.send(at, "Committee", "activate", seats)
        if rotation.closed:
            self.council.succeed(rotation.next_committee(self.network).config, seats)
            self.setting = self._setting()

    def _deliver(self, decision: Decision) -> None:
        """Deliver a decision as the relayer does: under its seal, or else under the votes."""
        at, (seal, proof) = decision.chain - 1, self.sealed[decision.leaf]
        chain, (epoch, view, root, *_) = self.chains[at], seal
        if leaf_used(chain.table, decision.contract, decision.leaf):
            return
        if decision.kind in BY_VOTES:
            votes = self.council.votes(epoch, view, root)
            refused = self.submit(at, decision_call_by_votes(decision, votes, proof))
        elif epoch in chain.revoked:
            refused = NEEDS_VOTES
        else:
            refused = self.submit(at, decision_call(decision, seal, proof))
        if refused == NEEDS_VOTES:
            votes = self.council.votes(epoch, view, root)
            if root not in chain.voted and self.send(at, "Snapshots", "ensure_votes", *votes):
                return
            chain.voted.add(root)
            refused = self.submit(at, decision_call(decision, (epoch, view, root, 0, 0, 0), proof))
        late = not refused or any(reason in refused for reason in LATE)
        if refused == "escrow: flow is settled":  # after a theft, an outcome gets another leaf
            flow, outcome, _ = decision.fields
            late = chain.env.call("Escrow", "outcome", flow).value == outcome
        require(late, "service", f"an honest {decision.kind} was refused: {refused}")
        if decision.kind == "Revocation" and not refused:
            chain.revoked.add(int(decision.fields[0]))  # type: ignore[arg-type]  # its layout
        self.counts[decision.kind] += 1

    def _fill_oldest(self, at: int, account: bytes) -> str:
        payee = self.id("passer-by")
        return self.quotes.fill(at, account, payee) and self.send(
            at, "Perps", "fill", account, payee
        )

    def _fill_quoted(self) -> None:
        """Fill the orders that the last view has quoted."""
        for at in sorted(self.quotes.venues if self.quotes.voted else ()):
            self._fill(at)

    def _fill(self, at: int) -> None:
        """Fill the orders that have a price by now, and fire the triggers that are reached."""
        for actor in [actor for order_chain, actor in sorted(self.ordered) if order_chain == at]:
            while not self._fill_oldest(at, self.id(actor)):
                self.counts["filled"] += 1
            if not self.chains[at].env.call("Perps", "waiting", self.id(actor)).value:
                self.ordered.remove((at, actor))
        for _, actor, side in sorted(entry for entry in self.triggers if entry[0] == at):
            if not self.chains[at].env.call("Perps", "triggers", self.id(actor), side).value:
                self.triggers.remove((at, actor, side))
            elif not self.send(at, "Perps", "trigger", self.id(actor), side):
                self.ordered.add((at, actor))
                self.counts["triggered"] += 1
