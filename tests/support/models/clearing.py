"""A model of the contracts on two chains, driven through the real snapshot derivation.

    env = Env()                       hub 31501 with vault, bonds, awards; venue chain 31502
    env.deposit(alice, A, 1_000)        model call ─▶ log ─▶ account table of the chain
    env.view()                          observations of all members ─▶ derive ─▶ Snapshot
    env.bring(decision)                 model contract: checks leaf, expiry, nonce, balance

The model refuses exactly what the contracts refuse; its tokens are counted apart from the tables,
so sums can be compared with what really went in and out.
"""

from collections.abc import Container, Iterator
from contextlib import contextmanager
from copy import copy
from dataclasses import dataclass, field, replace
from fractions import Fraction
from typing import Any

from keeper.chain.index.observation import ObservationBody, SeenCommitment, SeenHead, SeenPrice
from keeper.chain.index.table import EMPTY_TABLE, IndexedLog, Table
from keeper.common.hashing import abi_encode, keccak, type_hash
from keeper.common.units import ChainId, ceil_div, symbol
from keeper.contracts.records.positions import (
    SystemAccount,
    pool_account,
    pot_account,
    system_account,
)
from keeper.contracts.releases import CURRENT_VERSION
from keeper.settings import network
from keeper.settings.network import ChainSpec, Feed, NetworkSpec, Token
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.snapshot.clearing.credit import CreditRule
from keeper.snapshot.clearing.release import ReleaseRule
from keeper.snapshot.clearing.transfer import TransferRule
from keeper.snapshot.competition.award import AwardRule
from keeper.snapshot.competition.bids import Bid, BidVector, make_vector
from keeper.snapshot.competition.state import AwardState, decode
from keeper.snapshot.decisions import AttachedObservation, CutBlock, Decision, DecisionRule
from keeper.snapshot.derive import derive, genesis
from keeper.snapshot.outstanding import KINDS_NEEDING_VOTES
from keeper.snapshot.types import EpochSetting, MissingInputs, Snapshot

A, B = ChainId(31501), ChainId(31502)
USD = 10**6
E8 = 10**8
ETH = symbol("ETH-USD")
BTC = symbol("BTC-USD")
USDC, WETH = symbol("USDC"), symbol("WETH")
GENESIS_MS = 1_700_000_000_000
NETWORK_ID = keccak(b"clearing world")
UNIT = 10**8  # size units of one coin in both markets
BONUS_PPM = 25_000
IM_PPM = 50_000
BOND = 10**21
CREDIT_LIFE_S = 240
"""A credit's lifetime on the newest contracts, with the devnet's parameters."""
SPENT = 3 * 10**14
"""Wei one execution costs its keeper: at the devnet's rate, three quarters of a dollar."""


def fields(decision: Decision) -> Any:
    """Return the fields of a decision without their union type."""
    return decision.fields


class Refused(Exception):
    """A modelled contract revert."""


def address(chain: int, name: str) -> bytes:
    return keccak(f"{chain} {name}".encode())[:20]


def chain_spec(chain: ChainId, version: int = CURRENT_VERSION) -> ChainSpec:
    """Return the contracts, tokens and feeds of a chain of the model."""
    names = ["Awards", "Breaker", "Committee", "House", "Perps", "Snapshots", "Vault"]
    if chain == A:
        names.append("Bonds")
    return ChainSpec(
        chain,
        tuple(sorted((name, address(chain, name)) for name in names)),
        (Token(USDC, address(chain, "USDC"), 6), Token(WETH, address(chain, "WETH"), 18)),
        tuple(
            Feed(market, address(chain, market.hex())) for market in sorted((ETH, BTC, USDC, WETH))
        ),
        finality_depth=0,
        version=version,
    )


NETWORK = NetworkSpec(
    NETWORK_ID,
    GENESIS_MS,
    500,
    A,
    (chain_spec(A), chain_spec(B)),
    generation=network.GENERATION_2,
    rule_set=RULE_SET,
)
SIXTH_NETWORK = replace(NETWORK, chains=(chain_spec(A, 6), chain_spec(B, 6)))
"""The same with contracts of version 6, whose venues liquidate at their own feeds."""
FIFTH_NETWORK = replace(NETWORK, chains=(chain_spec(A, 5), chain_spec(B, 5)))
FOURTH_NETWORK = replace(NETWORK, chains=(chain_spec(A, 4), chain_spec(B, 4)))
"""The same with contracts of version 4."""
SECOND_NETWORK = replace(NETWORK, chains=(chain_spec(A, 0), chain_spec(B, 0)), rule_set=1)
"""The same with contracts of version 2 or 3, which a descriptor does not number."""
FIRST_NETWORK = replace(SECOND_NETWORK, generation=network.GENERATION_1)
"""The same with contracts of the first release, which count blocks."""
HOUSE = pool_account(NETWORK, B)
INSURANCE = system_account(NETWORK, SystemAccount.INSURANCE)


def trader(number: int) -> bytes:
    return NETWORK.account((1_000 + number).to_bytes(20, "big"))


def _word(value: bytes) -> bytes:
    return value.rjust(32, b"\0")


def _topic(signature: str) -> bytes:
    return type_hash(signature)


@dataclass
class ModelChain:
    """One chain: its blocks, its log-derived table, and its contracts' state."""

    id: ChainId
    network: NetworkSpec = NETWORK
    a_second: int | Fraction = 2  # blocks made in a second: as many as views
    halted_s: int = 0  # seconds that passed without blocks
    number: int = 1
    table: Table = EMPTY_TABLE
    heads: dict[int, tuple[bytes, Table]] = field(default_factory=dict)
    balances: dict[tuple[bytes, bytes], int] = field(default_factory=dict)
    held: dict[bytes, int] = field(default_factory=dict)
    requests: dict[tuple[bytes, bytes], tuple[int, bytes, int]] = field(default_factory=dict)
    nonce: int = 0
    used: set[bytes] = field(default_factory=set)
    positions: dict[tuple[bytes, bytes], tuple[int, int]] = field(default_factory=dict)
    realised: dict[bytes, int] = field(default_factory=dict)
    lost: dict[bytes, int] = field(default_factory=dict)
    deposited: dict[tuple[bytes, bytes], int] = field(default_factory=dict)
    credits: dict[bytes, tuple[int, int, int]] = field(default_factory=dict)
    credit_nonce: dict[bytes, int] = field(default_factory=dict)
    tasks: dict[bytes, str] = field(default_factory=dict)
    stakes: dict[bytes, int] = field(default_factory=dict)
    punished: set[tuple[bytes, bytes]] = field(default_factory=set)

    def log(
        self, name: str, signature: str, topics: list[bytes], types: list[str], *data: Any
    ) -> None:
        at = address(self.id, name)
        encoded = abi_encode(types, data) if types else b""
        log = IndexedLog(at, (_topic(signature), *topics), encoded, self.number + 1)
        self.table = self.table.apply((log,))

    @property
    def timestamp(self) -> int:
        """Of the newest block."""
        return GENESIS_MS // 1000 + self.halted_s + int(max(0, self.number - 2) // self.a_second)

    @property
    def now(self) -> int:
        """The contracts' current time."""
        return self.network.clock(self.number, self.timestamp)

    def mine(self) -> None:
        self.number += 1
        block_hash = keccak(self.id.to_bytes(8, "big") + self.number.to_bytes(8, "big"))
        self.heads[self.number] = (block_hash, self.table)

    def elapse(self, span: int) -> None:
        """Make blocks until so much time has passed, as the contracts count it."""
        end = self.now + span
        while self.now < end:
            self.mine()

    def head(self) -> SeenHead:
        block_hash, table = self.heads[self.number]
        return SeenHead(self.id, self.number, block_hash, table.root, self.timestamp)

    def set_balance(self, account: bytes, token: bytes, amount: int) -> None:
        assert amount >= 0
        self.balances[account, token] = amount
        self.log(
            "Vault",
            "Balance(bytes32,address,uint256)",
            [account, _word(token)],
            ["uint256"],
            amount,
        )

    def add_realised(self, account: bytes, amount: int) -> None:
        total = self.realised.get(account, 0) + amount
        self.realised[account] = total
        self.log("Perps", "Realised(bytes32,int256)", [account], ["int256"], total)
        is_loss = amount < 0 and self.network.contracts_on(self.id).credit_names_losses
        if is_loss and account != pool_account(self.network, self.id):
            self.lost[account] = self.lost.get(account, 0) - amount
            self.log("Perps", "Lost(bytes32,uint256)", [account], ["uint256"], self.lost[account])

    def set_position(self, account: bytes, market: bytes, size: int, quote: int) -> None:
        self.positions[account, market] = (size, quote)
        self.log(
            "Perps",
            "Position(bytes32,bytes32,int256,int256,int256)",
            [account, market],
            ["int256", "int256", "int256"],
            size,
            quote,
            0,
        )

    def use(self, name: str, leaf: bytes) -> None:
        self.used.add(leaf)
        self.log(name, "LeafUsed(bytes32)", [leaf], [])


@dataclass
class ClearingEnv:
    members: int = 4
    network: NetworkSpec = NETWORK
    rules: tuple[DecisionRule, ...] = (
        TransferRule(),
        ReleaseRule(),
        CreditRule(),
        AwardRule(),
    )
    parameters: Parameters = field(default_factory=lambda: Parameters.devnet([A, B]))
    prices: dict[bytes, int] = field(
        default_factory=lambda: {ETH: 2_000 * E8, BTC: 40_000 * E8, USDC: E8, WETH: 2_000 * E8}
    )

    def __post_init__(self) -> None:
        self.chains = {chain: ModelChain(chain, self.network) for chain in (A, B)}
        self.addresses = tuple(bytes([100 + i]) * 20 for i in range(self.members))
        faults = (self.members - 1) // 3
        self.setting = EpochSetting(
            self.network,
            self.parameters,
            keccak(b"digest"),
            1,
            keccak(b"config"),
            self.addresses,
            faults,
            (self.members + faults) // 2 + 1,
            self.rules,
        )
        self.snapshot: Snapshot = genesis(self.setting)
        self.number = self.tick = 0
        self.sealed: list[Decision] = []
        self.moved: dict[tuple[ChainId, bytes], int] = {}
        self.commitments: dict[tuple[int, bytes], set[tuple[int, bytes]]] = {}
        self.reveals: dict[int, set[bytes]] = {i: set() for i in range(self.members)}
        self.approvals: set[bytes] = set()
        """The subjects that every member approves."""
        self.bodies: dict[bytes, bytes] = {}
        self.attachments: dict[bytes, bytes] = {}
        for chain in self.chains.values():
            chain.mine()

    # --- agreement

    def at(self, ref: CutBlock) -> Table | None:
        head = self.chains[ref.chain].heads.get(ref.number)
        return None if head is None or head[0] != ref.hash else head[1]

    def observed(self, tick: int) -> tuple[AttachedObservation, ...]:
        heads = tuple(chain.head() for chain in self.chains.values())
        now = GENESIS_MS // 1000 + tick // 2
        prices = tuple(SeenPrice(m, p, now) for m, p in sorted(self.prices.items()))
        observations = []
        for i, who in enumerate(self.addresses):
            seen = sorted(
                SeenCommitment(view, bidder, commitment)
                for (view, bidder), entries in self.commitments.items()
                for member, commitment in entries
                if member == i
            )
            body = ObservationBody(tick, heads, prices, tuple(seen), tuple(sorted(self.reveals[i])))
            body = replace(body, approvals=tuple(sorted(self.approvals)))
            observations.append(AttachedObservation(i, who, body))
        return tuple(observations)

    def view(self, mine: bool = True, skip: int = 0) -> Snapshot:
        """Let every chain make a block, and decide one view on them."""
        if mine:
            for chain in self.chains.values():
                chain.mine()
        self.number += 1 + skip
        newest = max(chain.timestamp for chain in self.chains.values())
        self.tick = max(self.tick + 1 + skip, 2 * (newest - GENESIS_MS // 1000))
        result = derive(
            self.setting,
            self,
            self.snapshot,
            self.number,
            self.tick,
            self.observed(self.tick),
            self.bodies,
        )
        assert not isinstance(result, MissingInputs), result
        self.snapshot, self.attachments = result
        assert not self.snapshot.failures
        self.sealed += [  # a repetition has the same leaf, which a contract uses once
            decision
            for decision in self.snapshot.decisions
            if decision.kind not in (*KINDS_NEEDING_VOTES, "Award") or decision not in self.sealed
        ]
        self.reveals = {i: set() for i in range(self.members)}
        return self.snapshot

    def pass_views(self, count: int) -> None:
        """Decide some views, and deliver none of their decisions."""
        for _ in range(count):
            self.view()

    def run(self, views: int = 12, kinds: Container[str] | None = None) -> None:
        """Decide some views, and deliver their decisions of these kinds (by default all)."""
        for _ in range(views):
            for decision in self.view().decisions:
                if kinds is None or decision.kind in kinds:
                    self.bring(decision)

    def elapse(self, span: int) -> None:
        for chain in self.chains.values():
            chain.elapse(span)

    def pause(self, seconds: int) -> None:
        """Let time pass on every chain, without blocks or views."""
        for chain in self.chains.values():
            chain.halted_s += seconds

    @property
    def competition(self) -> AwardState:
        return decode(self.snapshot.state.rules["award"])

    @contextmanager
    def abandoned(self) -> Iterator[None]:
        """Run the block on branches that every chain discards. Do not decide a view inside it."""
        moved = dict(self.moved)
        before = [
            (model, {k: copy(v) for k, v in vars(model).items()}) for model in self.chains.values()
        ]
        yield
        for model, values in before:
            vars(model).update(values)
        self.moved = moved

    def hand_over(self, ends: dict[ChainId, int]) -> None:
        """Go on as the next epoch; the old key ends on each chain at a time."""
        self.setting = replace(self.setting, epoch=self.setting.epoch + 1, config=keccak(b"next"))
        epoch = (self.setting.epoch - 1).to_bytes(32, "big")
        for chain, end in ends.items():
            self.chains[chain].log(
                "Committee", "EpochExpires(uint32,uint64)", [epoch], ["uint64"], end
            )
        self.commitments.clear()

    # --- bidding

    def commit(
        self,
        bidder: bytes,
        bids: dict[bytes, int],
        salt: int = 0,
        members: int | None = None,
        view: int = 0,
        bonus: int = 0,
    ) -> BidVector:
        """Gossip a commitment to the first `members` members, by default for the newest round."""
        vector = make_vector(
            view or self.competition.collecting,
            bidder,
            [Bid(subject, price, bonus) for subject, price in bids.items()],
            salt.to_bytes(32, "big"),
        )
        seen = self.commitments.setdefault((vector.view, bidder), set())
        for i in range(self.members if members is None else members):
            if not any(member == i for member, _ in seen):
                seen.add((i, vector.commitment))
        return vector

    def reveal(self, vector: BidVector, members: int | None = None) -> None:
        body = vector.encode()
        self.bodies[vector.commitment] = body
        for i in range(self.members if members is None else members):
            self.reveals[i].add(vector.commitment)

    def freeze(self) -> None:
        """Decide views until the newest round closes. Only f + 1 members close it at once."""
        newest = self.competition.collecting
        self.view()
        while newest and newest in self.competition.late:
            self.view()

    def auction(self, bids: dict[bytes, dict[bytes, int]]) -> Snapshot:
        """Run one round: every bidder commits and reveals; return the snapshot that awards."""
        vectors = [self.commit(bidder, prices) for bidder, prices in bids.items()]
        self.freeze()
        for vector in vectors:
            self.reveal(vector)
        return self.view()

    # --- user actions

    def deposit(self, account: bytes, chain: ChainId, amount: int, asset: bytes = USDC) -> None:
        model, token = self.chains[chain], self.token(chain, asset)
        model.set_balance(account, token, model.balances.get((account, token), 0) + amount)
        self.moved[chain, token] = self.moved.get((chain, token), 0) + amount
        if self.network.contracts_on(chain).logs_deposits and amount > 0:
            total = model.deposited.get((account, token), 0) + amount
            model.deposited[account, token] = total
            signature = "Deposited(bytes32,address,uint256)"
            model.log("Vault", signature, [account, _word(token)], ["uint256"], total)

    def fund_pools(self, amount: int = 10**8 * USD) -> None:
        """Let both pools cover every gain. An empty pool pays none, and keepers deleverage it."""
        for chain in self.chains:
            self.deposit(pool_account(self.network, chain), chain, amount)

    def token(self, chain: ChainId, asset: bytes = USDC) -> bytes:
        return next(t.address for t in NETWORK.chain(chain).tokens if t.asset == asset)

    def balance(self, account: bytes, chain: ChainId, asset: bytes = USDC) -> int:
        return self.chains[chain].balances.get((account, self.token(chain, asset)), 0)

    def wealth(self, account: bytes) -> int:
        return self.balance(account, A) + self.balance(account, B)

    def request_withdraw(
        self, account: bytes, chain: ChainId, amount: int, asset: bytes = USDC
    ) -> None:
        self.request_token(account, chain, amount, self.token(chain, asset))

    def request_token(self, account: bytes, chain: ChainId, amount: int, token: bytes) -> None:
        """Request a withdrawal of any token, also of one that the descriptor does not name."""
        model = self.chains[chain]
        model.nonce += 1
        model.requests[account, token] = (amount, account[:20], model.nonce)
        self._log_request(model, account, token, amount, account[:20], model.nonce)

    def _log_request(
        self, model: ModelChain, account: bytes, token: bytes, amount: int, to: bytes, nonce: int
    ) -> None:
        model.log(
            "Vault",
            "WithdrawRequested(bytes32,address,uint256,address,uint64)",
            [account, _word(token)],
            ["uint256", "address", "uint64"],
            amount,
            to,
            nonce,
        )

    def request_credit(self, account: bytes, limit: int, chain: ChainId = B) -> None:
        model = self.chains[chain]
        nonce = model.credit_nonce.get(account, 0) + 1
        model.credit_nonce[account] = nonce
        model.log(
            "Perps",
            "CreditRequested(bytes32,uint256,uint64)",
            [account],
            ["uint256", "uint64"],
            limit,
            nonce,
        )

    def request_pool(
        self, account: bytes, lend: int = 0, part: int = 0, chain: ChainId = B
    ) -> None:
        """Request a deposit into a chain's liquidity pool, or the redemption of some shares."""
        model = self.chains[chain]
        model.nonce += 1
        place, data = model.nonce.to_bytes(32, "big"), (model.timestamp, lend, part)
        signature = "Wished(bytes32,uint256,uint64,uint256,uint256)"
        model.log("House", signature, [account, place], ["uint64", "uint256", "uint256"], *data)

    def value(self, market: bytes, size: int) -> int:
        return size * self.prices[market] // (UNIT * 100)

    def increase(self, account: bytes, size: int, market: bytes = ETH, chain: ChainId = B) -> None:
        """Open at the price of the moment, within the credit in force."""
        model = self.chains[chain]
        limit, _, expiry = model.credits.get(account, (0, 0, 0))
        if model.now > expiry:
            raise Refused("credit expired")
        before = model.positions.get((account, market), (0, 0))
        paid = ceil_div(size * self.prices[market], UNIT * 100)
        model.positions[account, market] = (before[0] + size, before[1] - paid)
        used = sum(
            ceil_div(abs(self.value(m, s)) * IM_PPM, 10**6) + max(0, -(self.value(m, s) + q))
            for (holder, m), (s, q) in model.positions.items()
            if holder == account
        )
        if used > limit:
            model.positions[account, market] = before
            raise Refused("above the credit")
        model.set_position(account, market, *model.positions[account, market])
        self._touch_funding(model, market)

    def _touch_funding(self, model: ModelChain, market: bytes) -> None:
        model.log("Perps", "Funding(bytes32,int256)", [market], ["int256"], 0)

    def close(
        self,
        account: bytes,
        market: bytes = ETH,
        chain: ChainId = B,
        size: int | None = None,
        bonus: int = 0,
        keeper: bytes | None = None,
        price_e8: int = 0,
    ) -> int:
        """Close a position at a price, or at that of the moment; return the profit realised."""
        model = self.chains[chain]
        position_size, quote = model.positions[account, market]
        part = (
            position_size
            if size is None
            else min(abs(position_size), size) * (1 if position_size > 0 else -1)
        )
        share = quote * part // position_size
        profit = part * (price_e8 or self.prices[market]) // (UNIT * 100) + share
        model.set_position(account, market, position_size - part, quote - share)
        house = pool_account(NETWORK, chain)
        model.add_realised(account, profit - bonus)
        model.add_realised(house, -profit)
        if keeper is not None:
            model.add_realised(keeper, bonus)
        return profit

    # --- contracts take decisions

    def bring(self, decision: Decision) -> None:
        """Submit a sealed decision to its contract."""
        model = self.chains[decision.chain]
        if decision not in reversed(self.sealed):  # it is usually among the newest
            raise Refused("not sealed")
        if decision.leaf in model.used:
            raise Refused("decision used")
        dies = decision.kind in ("Credit", "Release", "Transfer", "Penalty")
        if dies and model.now > decision.expiry:
            raise Refused("decision expired")
        getattr(self, f"_bring_{decision.kind.lower()}")(model, decision)

    def _bring_credit(self, model: ModelChain, decision: Decision) -> None:
        account, limit, nonce, expiry, *_ = fields(decision)
        if nonce <= model.credits.get(account, (0, 0, 0))[1]:
            raise Refused("decision used")
        if nonce < model.credit_nonce.get(account, 0):
            raise Refused("a newer request is open")
        model.credits[account] = (limit, nonce, expiry)
        model.use("Perps", decision.leaf)
        model.log(
            "Perps",
            "CreditSet(bytes32,uint256,uint64,uint64)",
            [account],
            ["uint256", "uint64", "uint64"],
            limit,
            nonce,
            expiry,
        )

    def _bring_heartbeat(self, model: ModelChain, decision: Decision) -> None:
        model.use("Awards", decision.leaf)
        model.log("Awards", "Alive(uint64)", [], ["uint64"], *decision.fields)

    def _bring_release(self, model: ModelChain, decision: Decision) -> None:
        account, token, amount, to, nonce, _ = fields(decision)
        if model.requests.get((account, token)) != (amount, to, nonce):
            raise Refused("no such request")
        left = model.balances.get((account, token), 0) - amount
        if left < 0:
            raise Refused("balance too low")
        del model.requests[account, token]
        model.use("Vault", decision.leaf)
        self._log_request(model, account, token, 0, to, nonce)
        model.set_balance(account, token, left)
        self.moved[model.id, token] -= amount

    def _bring_transfer(self, model: ModelChain, decision: Decision) -> None:
        source, to, token, amount, _, _ = fields(decision)
        left = model.balances.get((source, token), 0) - amount
        if left < 0:
            raise Refused("balance too low")
        model.use("Vault", decision.leaf)
        model.set_balance(source, token, left)
        model.set_balance(to, token, model.balances.get((to, token), 0) + amount)

    def _bring_attestation(self, model: ModelChain, decision: Decision) -> None:
        (task,) = fields(decision)
        if task in model.tasks:
            raise Refused("task is done")
        model.tasks[task] = "voided"
        model.use("Awards", decision.leaf)
        model.log("Awards", "Voided(bytes32)", [task], [])

    def _bring_penalty(self, model: ModelChain, decision: Decision) -> None:
        task, keeper, amount, to, _, _ = fields(decision)
        if (task, keeper) in model.punished:
            raise Refused("punished already")
        model.punished.add((task, keeper))
        model.use("Bonds", decision.leaf)
        slashed = "Slashed(address,bytes32,uint256,address)"
        model.log("Bonds", slashed, [_word(keeper), task], ["uint256", "address"], amount, to)
        self.bond(keeper, max(0, model.stakes.get(keeper, 0) - amount))

    def bond(self, keeper: bytes, amount: int = BOND, status: int = 1, locked: int = 0) -> None:
        self.chains[A].stakes[keeper] = amount
        self.chains[A].log(
            "Bonds",
            "Bond(address,uint256,uint256,uint8)",
            [_word(keeper)],
            ["uint256", "uint256", "uint8"],
            amount,
            locked,
            status,
        )

    def bond_members(self) -> None:
        """Give every member a bond, without which no pool gets a credit."""
        for member in self.addresses:
            self.bond(member)

    def execute(self, decision: Decision, keeper: bytes, size: int | None = None) -> int:
        """Liquidate by an award as `keeper`; return the rank.

        Only contracts before version 5 let a keeper choose a smaller `size`. Those before version 7
        close at the price of the moment.
        """
        first, named = fields(decision)[:13], fields(decision)[13:14]
        task, account, _, market, most, price, ranks, *window, last, lock = first
        model = self.chains[decision.chain]
        if task in model.tasks:
            raise Refused("task is done")
        if model.now > last:
            raise Refused("award is over")
        mark = sum(fields(decision)[15:])
        rank = self._rank(model.now, keeper, ranks, *window, is_public=bool(mark))
        position_size, _ = model.positions.get((account, market), (0, 0))
        closed = min(abs(position_size), most if size is None else size)
        if seen := sum(fields(decision)[14:15]):
            on_side = position_size if seen > 0 else -position_size
            closed = max(0, min(closed, on_side - max(0, abs(seen) - most)))
            price = price * closed // (size or most)
        elif closed == 0:
            raise Refused("nothing to liquidate")
        notional = ceil_div(closed * (mark or self.prices[market]), UNIT * 100)
        bonus = notional * (min(BONUS_PPM, *named) if named else BONUS_PPM) // 10**6
        due = price if rank == 0 else 0
        if named:  # the contract takes what there is
            due = min(due, bonus)
        if due > bonus:
            raise Refused("bonus below the price")
        model.tasks[task] = "executed"
        keeper_account = NETWORK.account(keeper)
        if closed:
            self.close(account, market, decision.chain, closed, bonus, price_e8=mark)
        model.add_realised(keeper_account, bonus - due)
        model.add_realised(pot_account(NETWORK, address(decision.chain, "Perps")), due)
        model.use("Awards", decision.leaf)
        model.log(
            "Awards",
            "Executed(bytes32,bytes32,address,uint256,bytes32,uint256,uint256,uint256)",
            [task, account, _word(keeper)],
            ["uint256", "bytes32", "uint256", "uint256", "uint256"],
            rank,
            market,
            closed,
            bonus,
            SPENT,
        )
        if rank:
            model.log(
                "Awards",
                "NoShow(bytes32,address,uint256)",
                [task, _word(ranks[0])],
                ["uint256"],
                lock,
            )
        return rank

    @staticmethod
    def _rank(
        now: int,
        keeper: bytes,
        ranks: Any,
        start: int,
        exclusive: int,
        step: int,
        open_at: int,
        *,
        is_public: bool,
    ) -> int:
        if now < start:
            raise Refused("too early")
        late = now >= start + exclusive
        for rank, ranked in enumerate(ranks):
            if ranked == keeper and (
                (rank == 0 and (is_public or not late))
                or (rank and now >= start + exclusive + (rank - 1) * step)
            ):
                return rank
        if is_public and now >= max(start + exclusive, open_at):
            return max(1, len(ranks))
        raise Refused("not your turn")
