"""Two real chains and n keepers with real keys: bids, observations, seals and transactions.

    hub 31501    Vault, Bonds, Awards        collateral and bonds
    venue 31502  Vault, Awards, Perps        positions

    logs ─▶ tables ─▶ n signed observations ─▶ propose, validate by another ─▶ FROST seal ─▶ chains
    bids: signed commitments and reveals, heard by every keeper

Gossip and votes are left out: every keeper hears everything, and a view is final once a second
keeper has derived the same bytes. Blocks come one a transaction, and are final at once.
"""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from keeper.chain.evm.codec import to_hex
from keeper.chain.index import observation
from keeper.chain.index.observation import ObservationBody, SeenHead, SeenPrice
from keeper.chain.index.table import EMPTY_TABLE, IndexedLog, Table
from keeper.common.crypto.merkle import merkle_proof
from keeper.common.hashing import keccak
from keeper.common.units import ChainId, symbol
from keeper.contracts import decode_result, encode_call
from keeper.contracts.calls import SealTuple, decision_call, execute
from keeper.contracts.port import Call
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil
from keeper.network.deploy.contract_calls import view
from keeper.network.deploy.contracts import NewMarket, install_committee
from keeper.network.epoch.member import rules
from keeper.network.runners.auction.bid_pool import COMMIT_TAG, REVEAL_TAG, BidPool
from keeper.network.runners.auction.bidder import Bidder, DesiredBid
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.snapshot.application import SnapshotApplication
from keeper.snapshot.clearing.conservation import imbalances
from keeper.snapshot.competition.state import AwardState, decode
from keeper.snapshot.decisions import CutBlock, Decision
from keeper.snapshot.types import EpochSetting, Snapshot
from keeper.transactions.calls import BatchCall, MinedCall
from p2p.consensus.application import Candidate, Proposed, Valid
from p2p.consensus.signing import EcdsaSigner, sign_observation
from p2p.frost.aggregate import Signature, aggregate
from p2p.frost.keys import KeyShare
from p2p.frost.round1 import generate_nonces, sorted_commitments
from p2p.frost.round2 import SigningPackage, SigningSession, sign
from p2p.frost.signer import seal_digest
from p2p.frost.suite import Identifier
from p2p.types import Committee, Member, SignedObservation, block_digest
from tests.support.anvil import chain_of
from tests.support.chains.trader_chains import deploy_contracts
from tests.support.contracts import compact, vote_digest
from tests.support.signing.keys import deal, seeded
from tests.support.timeouts import fail_after

HUB, VENUE = ChainId(31501), ChainId(31502)
E8, USD, ETHER = 10**8, 10**6, 10**18
ETH, USDC = symbol("ETH-USD"), symbol("USDC")
NETWORK_ID = keccak(b"two chains")
BOND = 100 * ETHER
PLENTY = BOND
COINS = hex(1_000 * ETHER)
START_S = 1_700_000_000
"""The chains' clocks start here and move only on request, so a slow machine misses no window."""


@dataclass
class Keeper:
    """One keeper: its operator key, the bids that it received, and its own bids."""

    signer: EcdsaSigner
    secret: bytes
    share: KeyShare
    bid_pool: BidPool
    bidder: Bidder

    @property
    def address(self) -> bytes:
        return self.signer.address


@dataclass
class Index:
    """A keeper's index of one chain: its blocks and the table after each."""

    anvil: Anvil
    spec: ChainSpec
    table: Table = EMPTY_TABLE
    next_block: int = 0
    heads: dict[tuple[int, bytes], Table] = field(default_factory=dict)

    async def follow(self) -> SeenHead:
        """Read the logs up to the head and return it."""
        block = await self.anvil.rpc.call("eth_getBlockByNumber", ["latest", False])
        number, hashed = int(block["number"], 16), bytes.fromhex(block["hash"][2:])
        first = self.next_block or self.spec.start_block
        if first <= number:
            query = {
                "address": ["0x" + at.hex() for _, at in self.spec.contracts],
                "fromBlock": hex(first),
                "toBlock": hex(number),
            }
            rows = await self.anvil.rpc.call("eth_getLogs", [query])
            self.table = self.table.apply(_log(row) for row in rows)
            self.next_block = number + 1
        self.heads[number, hashed] = self.table
        stamp = int(block["timestamp"], 16)
        return SeenHead(self.spec.id, number, hashed, self.table.root, stamp)


def _log(row: Mapping[str, Any]) -> IndexedLog:
    topics = tuple(bytes.fromhex(topic[2:]) for topic in row["topics"])
    return IndexedLog(bytes.fromhex(row["address"][2:]), topics, bytes.fromhex(row["data"][2:]))


class TwoChains:
    """See the module; `two_chains` opens one."""

    def __init__(
        self, indexes: Mapping[ChainId, Index], network: NetworkSpec, parameters: Parameters
    ) -> None:
        self.indexes, self.network, self.parameters = indexes, network, parameters
        self.prices = {ETH: 2_000 * E8, USDC: E8}
        self.keepers: list[Keeper] = []
        self.view_number = self.tick = 0
        self.lies: dict[bytes, Callable[[SeenHead], SeenHead]] = {}
        self.observed: list[SignedObservation] = []
        self.sealed: dict[bytes, tuple[Decision, SealTuple, tuple[bytes, ...]]] = {}

    def at(self, ref: CutBlock) -> Table | None:
        """Return the table after a block, for the application."""
        return self.indexes[ref.chain].heads.get((ref.number, ref.hash))

    def contract(self, chain: ChainId, name: str) -> bytes:
        at = self.network.chain(chain).contract(name)
        assert at is not None
        return at

    def token(self, chain: ChainId) -> bytes:
        """Return the dollar of a chain."""
        return self.network.chain(chain).tokens[0].address

    # --- keepers

    async def found(self, count: int) -> None:
        """Let keepers join with bonds, and install them as the first committee."""
        faults = (count - 1) // 3
        quorum = (count + faults) // 2 + 1
        group, shares = deal(quorum, count, seed=("two chains", count))
        secrets = [keccak(b"keeper %d" % i) for i in range(count)]
        signers = sorted(
            ((EcdsaSigner(secret), secret) for secret in secrets), key=lambda pair: pair[0].address
        )
        members = tuple(Member(operator.address, operator.address) for operator, _ in signers)
        self.committee = Committee(self.network.id, 1, members, self.network.digest())
        config = self.committee.config
        for number, (signer, secret) in enumerate(signers):
            for index in self.indexes.values():
                funds = ["0x" + signer.address.hex(), COINS]
                await index.anvil.rpc.call("anvil_setBalance", funds)
            bid_pool = BidPool(self.network.id, 1, config, self._stake)
            bidder = Bidder(self.network.id, 1, config, signer.address, self.parameters)
            share = shares[Identifier(number + 1)]
            self.keepers.append(Keeper(signer, secret, share, bid_pool, bidder))
            join = encode_call("Bonds", "join", keccak(signer.address)[:20], b"peer")
            await self.send(HUB, secret, BatchCall(self.contract(HUB, "Bonds"), join, BOND))
        await install_committee(
            {chain: self.wallet(chain, self.deployer) for chain in self.indexes},
            self.network.chains,
            epoch=1,
            group_key=int.from_bytes(group.x_only, "big"),
            config=config,
            members=[member.address for member in members],
        )
        self.setting = EpochSetting(
            *(self.network, self.parameters, self.network.digest(), 1, config),
            *(tuple(m.address for m in members), faults, quorum, rules()),
        )
        self.applications = [SnapshotApplication(self.setting, self) for _ in range(2)]
        for application in self.applications:
            application.bodies = self.keepers[0].bid_pool.bodies
        self.digest = config

    def _stake(self, bidder: bytes) -> int:
        return BOND * (self.committee.index_of(bidder) is not None)

    @property
    def deployer(self) -> bytes:
        return self.indexes[HUB].anvil.key(0)

    def keeper(self, address: bytes) -> Keeper:
        return next(keeper for keeper in self.keepers if keeper.address == address)

    # --- transactions

    def wallet(self, chain: ChainId, secret: bytes) -> BatchSender:
        return BatchSender(self.indexes[chain].anvil.rpc, chain, secret)

    async def send(self, chain: ChainId, secret: bytes, *sends: BatchCall) -> list[MinedCall]:
        """Send transactions and wait until they are mined."""
        return await self.wallet(chain, secret).send(*sends)

    async def transact(
        self, chain: ChainId, name: str, function: str, *args: object, secret: bytes
    ) -> MinedCall:
        data = encode_call(name, function, *args)
        (sent,) = await self.send(chain, secret, BatchCall(self.contract(chain, name), data))
        return sent

    async def ask(self, chain: ChainId, name: str, function: str, *args: object) -> Any:
        rpc = self.indexes[chain].anvil.rpc
        to, data = self.contract(chain, name), encode_call(name, function, *args)
        raw = await rpc.call("eth_call", [{"to": to_hex(to), "data": to_hex(data)}, "latest"])
        (value,) = decode_result(name, function, bytes.fromhex(raw[2:]))
        return value

    async def deposit(self, chain: ChainId, account: bytes, amount: int) -> None:
        """Put new dollars into an account."""
        token, vault = self.token(chain), self.contract(chain, "Vault")
        me = self.wallet(chain, self.deployer).address
        await self.send(
            chain,
            self.deployer,
            BatchCall(token, encode_call("DevToken", "mint", me, amount)),
            BatchCall(token, encode_call("DevToken", "approve", vault, amount)),
            BatchCall(vault, encode_call("Vault", "deposit_for", account, token, amount)),
        )

    async def set_price(self, dollars: int) -> None:
        """Change the price in the feed and in the keepers' observations."""
        self.prices[ETH] = dollars * E8
        feed = next(f.address for f in self.network.chain(VENUE).feeds if f.market == ETH)
        data = encode_call("DevFeed", "set_answer", dollars * E8)
        await self.send(VENUE, self.deployer, BatchCall(feed, data))

    async def time(self, chain: ChainId) -> int:
        rpc = self.indexes[chain].anvil.rpc
        return int((await rpc.call("eth_getBlockByNumber", ["latest", False]))["timestamp"], 16)

    async def wait_for(self, chain: ChainId, moment: int) -> None:
        """Let the next transaction be mined at a time, if that is still to come."""
        if moment > await self.time(chain):
            await self.indexes[chain].anvil.rpc.call("evm_setNextBlockTimestamp", [moment])

    async def elapse(self, seconds: int) -> None:
        """Mine a block on every chain, some seconds after its last one."""
        for chain, index in self.indexes.items():
            await self.wait_for(chain, await self.time(chain) + seconds)
            await index.anvil.mine()

    # --- views

    async def view(self) -> Snapshot:
        """Decide, check and seal one view on the heads of both chains."""
        heads = tuple([await self.indexes[chain].follow() for chain in sorted(self.indexes)])
        stamp = max(head.timestamp for head in heads)
        now = (stamp * 1000 - self.network.genesis_time_ms) // self.network.tick_ms
        self.tick, self.view_number = max(self.tick, now) + 1, self.view_number + 1
        observed = [self._observe(keeper, heads, stamp) for keeper in self.keepers]
        self.observed = observed
        first, second = self.applications
        candidate = Candidate(self.digest, self.view_number, self.tick, tuple(observed))
        proposed = first.propose(candidate)
        assert isinstance(proposed, Proposed)
        candidate = replace(candidate, payload=proposed.payload)
        verdict = second.validate(candidate)
        assert isinstance(verdict, Valid), verdict
        digest = keccak(proposed.payload)
        for application in self.applications:
            application.adopt(digest, candidate)
        self.digest = digest
        self.snapshot = first.states[digest]
        assert verdict.root == self.snapshot.root
        self._seal()
        await self._check_sums()
        return self.snapshot

    def _observe(
        self, keeper: Keeper, heads: tuple[SeenHead, ...], stamp: int
    ) -> SignedObservation:
        if self.view_number > 1:
            keeper.bid_pool.advance(self.view_number - 1, self.competition)
        prices = tuple(SeenPrice(m, price, stamp) for m, price in sorted(self.prices.items()))
        lie = self.lies.get(keeper.address)
        seen = heads if lie is None else tuple(lie(head) for head in heads)
        bids = keeper.bid_pool.report()
        body = ObservationBody(self.tick, seen, prices, *bids, rule_set=RULE_SET)
        return sign_observation(
            self.committee, keeper.signer, self.tick, body.roots(), observation.encode(body)
        )

    def _seal(self) -> None:
        """Sign the root as a quorum of the committee, where it decides something."""
        decisions, root = self.snapshot.decisions, self.snapshot.root
        if not decisions:
            return
        digest = seal_digest(self.network.id, 1, self.view_number, root)
        signers = self.keepers[-self.setting.quorum :]
        nonces = [
            generate_nonces(keeper.share, seeded((self.view_number, keeper.address)))
            for keeper in signers
        ]
        package = SigningPackage(digest, sorted_commitments([n.commitments for n in nonces]))
        session = SigningSession(signers[0].share.group, package)
        signature_shares = {
            keeper.share.identifier: sign(session, keeper.share, nonce)
            for keeper, nonce in zip(signers, nonces, strict=True)
        }
        signature = aggregate(session, signature_shares)
        assert isinstance(signature, Signature)
        seal = (1, self.view_number, root, *signature.evm())
        leaves = self.snapshot.leaves(self.setting)
        for at, decision in enumerate(decisions, 1):
            self.sealed[decision.leaf] = (decision, seal, merkle_proof(leaves, at))

    async def _check_sums(self) -> None:
        """Compare the accounts of this view with the on-chain token balances."""
        balances = {}
        for chain, index in self.indexes.items():
            token, vault = self.token(chain), self.contract(chain, "Vault")
            balances[chain, token] = await view(
                index.anvil.rpc, "DevToken", token, "balanceOf", vault
            )
        tables = {chain: index.table for chain, index in self.indexes.items()}
        assert imbalances(self.network, tables, self.snapshot.state.rules, balances) == ()

    def only(self, kind: str) -> Decision:
        """Return the one decision of a kind in this view."""
        (match,) = [decision for decision in self.snapshot.decisions if decision.kind == kind]
        return match

    @property
    def competition(self) -> AwardState:
        return decode(self.snapshot.state.rules["award"])

    # --- bids and decisions

    def _gossip(self, frame: bytes) -> None:
        for keeper in self.keepers:
            assert keeper.bid_pool.add(frame) is None

    async def auction(self) -> Decision:
        """Let every keeper bid on the one open task; return the award."""
        (task,) = self.competition.tasks
        step = (task.bonus - task.reserve) // (2 * len(self.keepers))
        for number, keeper in enumerate(self.keepers):
            bid = DesiredBid(task.target.subject, task.reserve + step * number, task.value)
            commit = keeper.bidder.commit(
                self.competition.collecting,
                [bid],
                PLENTY,
                keccak(b"salt" + keeper.address),
                keeper.signer.sign,
            )
            assert commit is not None
            self._gossip(COMMIT_TAG + commit.encode())
        await self.view()
        for keeper in self.keepers:
            for body in keeper.bidder.follow(self.view_number, self.competition)[0]:
                self._gossip(REVEAL_TAG + body)
        await self.view()
        return self.only("Award")

    async def _call(self, call: Call, secret: bytes) -> MinedCall:
        (sent,) = await self.send(call.chain, secret, BatchCall(call.to, call.data))
        return sent

    async def bring(self, decision: Decision) -> MinedCall:
        """Submit a decision as a keeper would."""
        decision, seal, proof = self.sealed[decision.leaf]
        if decision.kind == "Penalty":
            seal = await self._store_root(decision.chain, seal)
        call = decision_call(decision, seal, proof)
        return await self._call(call, self.keepers[0].secret)

    def _votes(self, seal: SealTuple) -> tuple[Any, ...]:
        """Return all members' votes for a sealed root."""
        epoch, view, root, *_ = seal
        block = (view - 1, bytes(32), self.tick, bytes(32))
        config, digest = self.committee.config, block_digest(*block, root)
        signed = vote_digest(epoch, config, 3, view, digest, self.network.id)
        votes = [compact(keeper.secret, signed) for keeper in self.keepers]
        return (epoch, view, root, *block, 2 ** len(votes) - 1, votes)

    async def _store_root(self, chain: ChainId, seal: SealTuple) -> SealTuple:
        """Store a sealed root by all members' votes, and return the seal that refers to it."""
        data = encode_call("Snapshots", "ensure_votes", *self._votes(seal))
        await self._call(Call(chain, self.contract(chain, "Snapshots"), data), self.deployer)
        return (*seal[:3], 0, 0, 0)

    async def execute(self, award: Decision, keeper: bytes) -> MinedCall:
        """Send the one transaction of a keeper that runs an award."""
        decision, seal, proof = self.sealed[award.leaf]
        size = decision.fields[4]
        assert isinstance(size, int)
        payee, votes = self.network.account(keeper), self._votes(seal)
        call = execute(decision, (*seal[:3], 0, 0, 0), proof, size, payee, votes)
        return await self._call(call, self.keeper(keeper).secret)

    async def settle(self) -> None:
        """Submit the transfers of this view and of those that follow, until none is left."""
        quiet = 0
        while quiet < 2 * self.parameters.clearing.netting_ticks:
            moves = [
                decision for decision in self.snapshot.decisions if decision.kind == "Transfer"
            ]
            quiet = 0 if moves else quiet + 1
            for move in moves:
                await self.bring(move)
            await self.view()


@asynccontextmanager
async def two_chains(binary: Path, keepers: int) -> AsyncIterator[TwoChains]:
    """Run both chains with everything deployed and a committee of bonded keepers."""
    parameters = Parameters.devnet([HUB, VENUE])
    async with AsyncExitStack() as stack:
        anvils = {}
        for chain in (HUB, VENUE):
            running = chain_of(binary, chain, timestamp=START_S, manual_clock=True)
            anvils[chain] = await stack.enter_async_context(running)
        network = await deploy_contracts(
            [*anvils.values()], NETWORK_ID, [NewMarket(ETH, 2_000 * E8)]
        )
        block = await anvils[HUB].rpc.call("eth_getBlockByNumber", ["latest", False])
        genesis = int(block["timestamp"], 16) * 1000
        network = replace(network, genesis_time_ms=genesis, committee_size=keepers)
        indexes = {spec.id: Index(anvils[spec.id], spec) for spec in network.chains}
        env = TwoChains(indexes, network, parameters)
        await env.found(keepers)
        with fail_after(120):
            yield env
