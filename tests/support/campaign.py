"""Two chains of different clocks, all contracts, the real rules, and whoever wishes them ill.

    run = Campaign(seed)
    run.step()     one move of a trader, a keeper, a thief, a griefer, a market or a chain
    run.check()    sums to the unit, what thieves took against the vaults' limits, who was answered

One chain makes a block in 12 s and is final after 13 minutes, the other makes four a second.
Contracts run as bytecode; decisions come out of the derivation of views. The group key is stolen
now and then, and the thief works with it until the members' votes have shut it off and seated an
epoch with another one. What is true is counted apart from both.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from fractions import Fraction
from random import Random
from typing import Any

from keeper.chain.index.observation import ObservationBody, SeenHead, SeenPrice
from keeper.chain.index.table import FOLDING, IndexedLog, Table
from keeper.common.hashing import keccak
from keeper.common.merkle import merkle_proof, merkle_root
from keeper.common.units import ChainId, symbol
from keeper.contracts import leaves
from keeper.contracts.calls import BY_VOTES, SealTuple, bring, bring_by_votes
from keeper.contracts.records.events import leaf_used
from keeper.contracts.records.positions import SystemAccount, house_account, system_account
from keeper.contracts.records.vault import queued_leaves, withdraw_requests
from keeper.devnet.network_plan import BlockTiming, main_set
from keeper.node.epoch.member import rules
from keeper.settings.network import SECONDS, ChainSpec, Feed, NetworkSpec, Token
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.breakers import decode
from keeper.snapshot.clearing.conservation import imbalances
from keeper.snapshot.decisions import AttachedObservation, CutBlock, Decision
from keeper.snapshot.derive import Lacking, Setting, Snapshot, derive, genesis
from keeper.snapshot.rotation import is_closed, of_book
from keeper.transactions.batch_sender import created
from tests.support.campaign_lenders import LENDERS, Lenders
from tests.support.contracts import (
    BREAKER_STEPS,
    E8,
    ETH_USD,
    NETWORK,
    USD,
    ZERO,
    Reverted,
    World,
    account_id,
    address_of,
    make_seal,
)
from tests.support.solo_committee import FAULTS, QUORUM, Council, group_key, x_of
from tests.support.swift import Swift

START = 1_700_000_000
FUND = 200_000 * USD
HOUR = 3_600
CAP = 20_000 * USD
"""What may leave, and what may move, in each vault in an hour."""
EXIT_S, BIG_S = 72 * HOUR, 2 * HOUR
NOTICE_S = HOUR
"""A stolen key works no longer on a chain, but for the time in which that stands still."""
LOOK_S = HOUR // 4
ANSWER_S = 2 * HOUR
"""An honest withdrawal is paid by then, breakers and halted chains apart."""
LEAVE_S = 3 * HOUR
"""The same for who lent to a house: keepers may wait two hours for insurance, and then it takes
them some looks, a quarter of an hour apart."""
USDC = symbol("USDC")
TRADERS = ("ann", "bea", "cid", "dov", "eve", "fay")
SAVERS = ("gil", "hal")
"""They never trade, and want their money back now and then."""
HARMLESS = (
    "decision used",
    "decision expired",
    "no such request",
    "a newer request is open",
    "balance too low",
    "older change",
    "nothing queued",
    "not about this exit",
    "no exit under way",
    "seal: not valid",
    "no such key",
    "proposed already",
    "committee: older view",
    "not the current epoch",
    "breaker:",
    "halted",
)
"""Why a decision may come too late, or a moment after somebody else."""


def _deploy(chain: int, hub: bool) -> tuple[Swift, ChainSpec]:
    """Return a chain with every contract that money passes."""
    world = Swift(id=chain, time=START)
    for _ in range(chain):  # addresses differ between chains
        world.deploy("DevToken", "Padding", "PAD", 6, alias="Padding")
    world.deploy("Committee", NETWORK, 2 * HOUR, 168 * HOUR)
    Council().found(world)
    snapshots = world.deploy("Snapshots", world.at["Committee"])
    deployer = world.actor("deployer")
    world.deploy("Breaker", snapshots, deployer, 60, *BREAKER_STEPS)
    bonds = ZERO
    if hub:
        day = 24 * HOUR
        bonds = world.deploy("Bonds", snapshots, deployer, 10**18, 14 * day, day, 7 * day, 10**5)
    awards = world.deploy("Awards", snapshots, bonds)
    world.deploy("Escrow", snapshots, 168 * HOUR)
    world.deploy("DevFeed", "ETH / USD", 2_000 * E8, alias="ETH feed")
    receivers = [account_id(bytes(19) + bytes([at])) for at in range(4)]
    house = account_id(created(deployer, world.nonce(deployer)))
    rates = (50_000, 30_000, 500, 25_000, 10_000, 10**14, 5_000, 500_000)
    market = (ETH_USD, world.at["ETH feed"], HOUR, 8, *rates)
    place = (snapshots, awards, world.at["Escrow"], house, receivers)
    world.deploy("Perps", *place, HOUR, ZERO, 0, [market])
    world.deploy("House", snapshots)
    token = world.deploy("DevToken", "Dollar", "USDC", 6)
    delays = (BIG_S, EXIT_S, 14 * 24 * HOUR)
    world.deploy("Vault", snapshots, *delays, [(token, CAP)], [world.at["Perps"]])
    for name in ("Vault", "Perps"):
        world.call(name, "bind", world.at["Breaker"], sender="deployer")
    names = ["Committee", "Snapshots", "Breaker", "Awards", "Escrow", "House", "Perps", "Vault"]
    contracts = tuple(sorted((name, world.at[name]) for name in names + ["Bonds"] * hub))
    feeds = tuple(Feed(one, world.at["ETH feed"]) for one in sorted((ETH_USD, USDC)))
    spec = ChainSpec(ChainId(chain), contracts, (Token(USDC, token, 6),), feeds, folds=True)
    return world, spec


@dataclass
class Chain:
    """A chain as keepers follow it: they see a block when it is final."""

    world: Swift
    spec: ChainSpec
    block_s: Fraction
    final_s: int
    table: Table = FOLDING
    blocks: list[tuple[CutBlock, Table]] = field(default_factory=list)
    halted_until: int = 0
    out: list[tuple[int, int]] = field(default_factory=list)
    """(time, amount) that left at once by a seal; less than zero: what came in."""
    shut: set[int] = field(default_factory=set)
    """Epochs whose seals it takes no more."""
    kept: set[bytes] = field(default_factory=set)
    """Roots that votes have kept here."""
    robbed: int = 0
    """Seconds in which a thief could seal, over all thefts, standing still apart."""

    @property
    def halted(self) -> bool:
        """Whether it stands still: its own clock does as well."""
        return self.halted_until > 0

    def close(self) -> None:
        """Take note of the block that is being made."""
        number, root = self.world.block, self.table.root
        salt = keccak(self.spec.id.to_bytes(8, "big") + number.to_bytes(8, "big") + root)
        block = CutBlock(self.spec.id, number, salt, root, self.world.now)
        self.blocks.append((block, self.table))

    def go_on(self, now: int) -> None:
        """Begin the block of a time."""
        if now >= self.halted_until:
            self.halted_until = 0
        if self.halted or now <= self.world.now:
            return
        self.close()
        at = int((now - START) / self.block_s)
        made = max(1, START // 1_000 + at - self.world.block)
        self.world.mine(made, int(START + at * self.block_s) - self.world.now)

    def final(self, now: int) -> CutBlock:
        """Return the newest final block that is noted."""
        while len(self.blocks) > 1 and self.blocks[1][0].timestamp <= now - self.final_s:
            del self.blocks[0]
        return self.blocks[0][0]


class Campaign:
    """See the module."""

    def __init__(self, seed: int) -> None:
        self.random, self.counts = Random(seed), Counter[str]()
        self.now, self.view_number, self.tick = START, 0, 0
        paces = ((Fraction(12), 780), (Fraction(1, 4), 30))
        self.chains = [Chain(*_deploy(at + 1, hub=at == 0), *pace) for at, pace in enumerate(paces)]
        specs = tuple(chain.spec for chain in self.chains)
        ids = [spec.id for spec in specs]
        measured = {
            chain.spec.id: BlockTiming(int(1_000 * chain.block_s), chain.final_s)
            for chain in self.chains
        }
        self.parameters = main_set(Parameters.devnet(ids), measured)
        code = self.parameters.encode()
        self.network = NetworkSpec(
            NETWORK, START * 1_000, 500, ids[0], specs, code, generation=SECONDS
        )
        self.council = Council()
        hub = self.chains[0]
        self._index(hub, self.council.bond(hub.world))
        self.setting = self._setting()
        self.snapshot: Snapshot = genesis(self.setting)
        self.sealed: dict[bytes, tuple[SealTuple, tuple[bytes, ...]]] = {}
        self.price, self.stolen, self.calm_since = 2_000, 0, START
        self.asked: dict[tuple[int, str], int] = {}
        self.lenders = Lenders(self, LEAVE_S)
        self.ordered: set[tuple[int, str]] = set()
        """Who waits for orders to be filled, and where."""
        self.came: Counter[str] = Counter()
        self.worst: Counter[str] = Counter()
        self.robbed: Counter[str] = Counter()
        self.insurance = system_account(self.network, SystemAccount.INSURANCE)
        for at, chain in enumerate(self.chains):
            for account in (house_account(self.network, chain.spec.id), self.insurance):
                self._fund(at, account, FUND)
            for who in (*TRADERS, *SAVERS, *LENDERS):
                self.deposit(at, who, self.random.randint(100, 5_000) * USD)
            chain.close()
        self.let_pass(1_000)

    @staticmethod
    def id(who: str) -> bytes:
        """Return a person's account: the same on every chain."""
        return account_id(address_of(World.key(who)))

    # --- chains

    def send(self, at: int, name: str, function: str, *args: object, sender: str = "anyone") -> str:
        """Send a transaction; return why it was refused, or nothing."""
        chain = self.chains[at]
        if chain.halted:
            return "halted"
        try:
            receipt = chain.world.call(name, function, *args, sender=sender)
        except Reverted as refused:
            return str(refused)
        self._index(chain, receipt.logs)
        return ""

    @staticmethod
    def _index(chain: Chain, logs: Iterable[Any]) -> None:
        block = chain.world.block
        chain.table = chain.table.apply(
            IndexedLog(at, topics, data, block) for at, topics, data in logs
        )

    def _fund(self, at: int, account: bytes, amount: int) -> bool:
        world = self.chains[at].world
        if self.chains[at].halted:
            return False
        world.call("DevToken", "mint", world.actor("anyone"), amount)
        world.call("DevToken", "approve", world.at["Vault"], amount)
        assert not self.send(at, "Vault", "deposit_for", account, world.at["DevToken"], amount)
        self.chains[at].out.append((world.now, -amount))
        return True

    def deposit(self, at: int, who: str, amount: int) -> None:
        """Put new dollars into somebody's account."""
        if self._fund(at, self.id(who), amount):
            self.came[who] += amount

    def balance(self, at: int, account: bytes) -> int:
        """Return an account's dollars in a vault."""
        world = self.chains[at].world
        return int(world.call("Vault", "balance_of", account, world.at["DevToken"]).value)

    def purse(self, at: int, who: str) -> int:
        """Return what somebody has taken out of a vault."""
        world = self.chains[at].world
        return int(world.call("DevToken", "balanceOf", world.actor(who)).value)

    def let_pass(self, seconds: int) -> None:
        """Let time pass. Keepers look every quarter of an hour while somebody waits for them.

        Else they look after a quarter, and of a long rest they see the last hour.
        """
        looks = 0
        while seconds > 0:
            waited_for = not looks or self.asked or self.lenders.leaving or self._queued()
            rest = seconds - HOUR if seconds > HOUR else 2 * LOOK_S
            span = min(seconds, LOOK_S if waited_for else rest)
            looks += 1
            self.now, seconds = self.now + span, seconds - span
            for at, chain in enumerate(self.chains):
                chain.go_on(self.now)
                self.send(at, "ETH feed", "set_answer", self.price * E8, sender="deployer")
                self.fill(at)
            self.view()
            self.keep()
            self._answered()

    def _queued(self) -> bool:
        """Return whether a vault holds a big decision back."""
        return any(queued_leaves(chain.table, chain.world.at["Vault"]) for chain in self.chains)

    # --- keepers

    def at(self, ref: CutBlock) -> Table | None:
        """Return the table at a block that members name, all forgotten that may be."""
        chain = next(one for one in self.chains if one.spec.id == ref.chain)
        before = self.snapshot.cut.get(ref.chain)
        number = -1 if before is None else before.number
        found = (table for block, table in chain.blocks if block.hash == ref.hash)
        return next((table.forget(number) for table in found), None)

    def view(self) -> None:
        """Decide one view on the final blocks, and seal it."""
        heads = tuple(
            SeenHead(one.chain, one.number, one.hash, one.account_root, one.timestamp)
            for one in (chain.final(self.now) for chain in self.chains)
        )
        self.tick, self.view_number = (
            max(self.tick + 1, 2 * (self.now - START)),
            self.view_number + 1,
        )
        marks = sorted({ETH_USD: self.price * E8, USDC: E8}.items())
        seen = tuple(SeenPrice(market, price, self.now) for market, price in marks)
        rotation = of_book(self.snapshot.book)
        named = self.council.named(self.network, rotation, self.tick)
        body = ObservationBody(self.tick, heads, seen, next_key=named)
        observed = [AttachedObservation(i, who, body) for i, who in enumerate(self.setting.members)]
        made = derive(self.setting, self, self.snapshot, self.view_number, self.tick, observed, {})
        assert not isinstance(made, Lacking)
        self.snapshot, _ = made
        for chain, ref in zip(self.chains, self.snapshot.header.cut, strict=True):
            chain.table = chain.table.forget(ref.number)
        rows = self.snapshot.leaves(self.setting)
        seal = self.council.seal(self.view_number, self.snapshot.root)
        for place, decision in enumerate(self.snapshot.decisions, start=1):
            self.sealed[decision.leaf] = (seal, merkle_proof(rows, place))
        if stopped_somewhere(self.snapshot) or any(chain.halted for chain in self.chains):
            self.calm_since = self.now

    def _setting(self) -> Setting:
        """Return the constants of the epoch at work."""
        council = self.council
        epoch, config = council.epoch, council.configs[council.epoch]
        return Setting(
            *(self.network, self.parameters, keccak(b"digest"), epoch, config),
            *(council.members, FAULTS, QUORUM, rules()),
            lambda book: is_closed(epoch, book),
        )

    def _succeed(self) -> None:
        """Seat whom the state has called, where the timelock is over; go on once all have them."""
        rotation = of_book(self.snapshot.book)
        if rotation is None or not rotation.group_key:
            return
        for at in range(len(self.chains)):
            seats = [member.address for member in rotation.called]
            self.counts["seated"] += not self.send(at, "Committee", "activate", seats)
        if rotation.closed:
            self.council.succeed(rotation.next_committee(self.network).config)
            self.setting = self._setting()

    def keep(self) -> None:
        """Bring what is sealed, most of it, and finish what has waited."""
        self._succeed()
        for decision in self.snapshot.book.outstanding:
            if decision.kind != "Award" and self.random.random() < 0.8:
                self.bring(decision)
        for at, chain in enumerate(self.chains):
            vault = chain.world.at["Vault"]
            for leaf in queued_leaves(chain.table, vault):
                if not self.send(at, "Vault", "finish", leaf):
                    self.counts["finished"] += 1

    def bring(self, decision: Decision) -> None:
        """Bring a decision as the carrier does."""
        at = [chain.spec.id for chain in self.chains].index(decision.chain)
        chain, (seal, proof) = self.chains[at], self.sealed[decision.leaf]
        if leaf_used(chain.table, decision.contract, decision.leaf):
            return
        epoch, view, root, *_ = seal
        if decision.kind in BY_VOTES:
            call = bring_by_votes(decision, self.council.votes(epoch, view, root), proof)
        elif epoch in chain.shut:
            if root not in chain.kept:
                votes = self.council.votes(epoch, view, root)
                if self.send(at, "Snapshots", "ensure_votes", *votes):
                    return
                chain.kept.add(root)
            call = bring(decision, (epoch, view, root, 0, 0, 0), proof)
        else:
            call = bring(decision, seal, proof)
        refused = self._seal_out(at, call.data, decision.contract)
        if decision.kind == "Revocation" and not refused:
            chain.shut.add(int(decision.fields[0]))  # type: ignore[arg-type]  # its layout
        self.counts[decision.kind] += 1

    def _seal_out(self, at: int, data: bytes, to: bytes) -> str:
        """Send a sealed call; take note of what it let out of the vault at once."""
        chain = self.chains[at]
        if chain.halted:
            return "halted"
        world = chain.world
        before = self._held(at)
        try:
            _, logs = world.send(to, data, world.actor("anyone"))
        except Reverted as refused:
            reason = str(refused)
        else:
            reason = ""
            self._index(chain, logs)
        if reason:
            assert any(one in reason for one in HARMLESS), reason
            return reason
        if before > self._held(at):
            chain.out.append((world.now, before - self._held(at)))
        return ""

    def _held(self, at: int) -> int:
        world = self.chains[at].world
        return int(world.call("DevToken", "balanceOf", world.at["Vault"]).value)

    # --- what people do

    def play(self, steps: int) -> None:
        """Make some moves, and check what must hold after every tenth and at the end."""
        for number in range(1, steps + 1):
            self.step()
            if number % 10 == 0 or number == steps:
                self.check()

    def step(self) -> None:
        """Make one move."""
        draw, at, who = self.random, self.random.randrange(2), self.random.choice(TRADERS)
        moves = (
            *((self.trade, 6), (self.close, 4), (self.withdraw, 3), (self.leave, 1)),
            *((self.rob, 2), (self.grieve, 2), (self.save, 1), (self.liquidate, 2)),
            (self.lenders.move, 2),
        )
        kind = draw.random()
        if kind < 0.1:
            self.deposit(at, who, draw.randint(1, 1_000) * USD)
        elif kind < 0.16:
            most = draw.choice([2, 9, 40])
            self.price = max(200, self.price * (100 + draw.randint(-most, most)) // 100)
        elif kind < 0.17:
            self.chains[at].halted_until = self.now + draw.randint(60, 2 * HOUR)
        elif kind < 0.18:
            self.steal()
        elif kind < 0.4:
            self.let_pass(draw.choice([12, 60, 300, 900, HOUR, 24 * HOUR]))
        else:
            (move,) = draw.choices([one for one, _ in moves], [weight for _, weight in moves])
            move(at, who)

    def steal(self) -> None:
        """Steal the group key of this epoch, and use it until no chain takes it any more."""
        self.stolen = self.council.epoch
        self.counts["thefts"] += 1
        begun, still = self.now, [0] * len(self.chains)
        while any(self.stolen not in chain.shut for chain in self.chains):
            self.rob(self.random.randrange(2), self.random.choice(TRADERS))
            before = self.now
            self.let_pass(self.random.choice([12, 300]))
            for at, chain in enumerate(self.chains):
                if self.stolen in chain.shut:
                    continue
                still[at] += (self.now - before) * chain.halted
                chain.robbed += (self.now - before) * (not chain.halted)
                worked = self.now - begun - still[at]
                assert worked <= NOTICE_S, f"a stolen key works for {worked} s on chain {at}"

    def trade(self, at: int, who: str) -> None:
        """Order to open or grow a position, with new credit or what is left of the old."""
        if self.random.random() < 0.7:
            margin = self.snapshot.margins.get(self.id(who))
            equity = 0 if margin is None else max(0, margin.equity)
            limit = equity * self.random.choice([2, 5]) // 10
            self.send(at, "Perps", "request_credit", 0, limit, sender=who)
            self.let_pass(self.chains[at].final_s + 120)
        size = self.random.randint(1, 200) * E8 // 100 * self.random.choice([1, -1])
        if not self.send(at, "Perps", "order", 0, ETH_USD, size, False, 0, sender=who):
            self.ordered.add((at, who))

    def close(self, at: int, who: str) -> None:
        """Order to close a position, and try to be gone before the loss is cleared."""
        size = self._size(at, who)
        if size and not self.send(at, "Perps", "order", 0, ETH_USD, size, True, 0, sender=who):
            self.ordered.add((at, who))
            assert self._exit(at, who), "ordered to close and left at once"

    def _size(self, at: int, who: str) -> int:
        world = self.chains[at].world
        return abs(int(world.call("Perps", "position", self.id(who), ETH_USD).values[0][0]))

    def fill(self, at: int) -> None:
        """Carry out whatever orders have a price by now."""
        for who in [who for where, who in sorted(self.ordered) if where == at]:
            before = self._size(at, who)
            while not self.send(at, "Perps", "fill", self.id(who), self.id("passer-by")):
                now = self._size(at, who)
                self.counts["opened"] += now > before
                self.counts["closed"] += now < before
                before = now
            if not self.chains[at].world.call("Perps", "waiting", self.id(who)).value:
                self.ordered.remove((at, who))

    def liquidate(self, at: int, who: str) -> None:
        """Do what anybody may when keepers do not."""
        if self.send(at, "Perps", "flag", self.id(who)):
            args = (self.id(who), ETH_USD, 10**12, self.id("passer-by"))
            self.counts["public"] += not self.send(at, "Perps", "liquidate_public", *args)

    def withdraw(self, at: int, who: str) -> None:
        """Ask for a part of one's balance."""
        amount = self.balance(at, self.id(who)) * self.random.randint(1, 100) // 100
        self._ask(at, who, amount)

    def _ask(self, at: int, who: str, amount: int) -> str:
        world = self.chains[at].world
        to = world.actor(who)
        args = (0, world.at["DevToken"], amount, to)
        return self.send(at, "Vault", "request_withdraw", *args, sender=who) if amount else "none"

    def save(self, at: int, who: str) -> None:
        """A saver wants ten dollars back."""
        who = self.random.choice(SAVERS)
        rich = self.balance(at, self.id(who)) >= 10 * USD
        if rich and (at, who) not in self.asked and not self._ask(at, who, 10 * USD):
            self.asked[at, who] = self.now

    def leave(self, at: int, who: str) -> None:
        """Begin to leave without keepers, also with a position or a debt."""
        refused = self._exit(at, who)
        self.counts["exits"] += not refused
        if refused in ("vault: no exit under way", "vault: begin anew"):
            self.send(at, "Vault", "start_exit", 0, sender=who)

    def _exit(self, at: int, who: str) -> str:
        world = self.chains[at].world
        return self.send(at, "Vault", "exit", 0, world.at["DevToken"], world.actor(who), sender=who)

    def grieve(self, at: int, who: str) -> None:
        """Be a nuisance: dust for others, requests for what nobody holds."""
        self._fund(at, self.id(f"dust {self.random.randrange(500)}"), 1)
        args = (self.random.randrange(9), self.random.randbytes(20), 1, bytes(19) + b"\x09")
        self.send(at, "Vault", "request_withdraw", *args, sender="griefer")

    def rob(self, at: int, who: str) -> None:
        """With the key: others' money to an account that began to leave long ago, and out."""
        if self._exit(at, "thief") in ("vault: no exit under way", "vault: begin anew"):
            self.send(at, "Vault", "start_exit", 0, sender="thief")
        if not self.stolen or self.chains[at].halted:
            return
        self._usurp(at)
        world, thief = self.chains[at].world, self.id("thief")
        token = world.at["DevToken"]
        for _ in range(self.random.randint(1, 4)):
            house = house_account(self.network, self.chains[at].spec.id)
            victim = self.random.choice([house, self.id(who)])
            amount = self.balance(at, victim) // self.random.randint(1, 9)
            move = (victim, thief, token, amount, self.random.getrandbits(40), 2**40)
            before = self.balance(at, thief)
            self._forge(at, leaves.TRANSFER, move)
            if victim != house:
                self.robbed[who] += self.balance(at, thief) - before
        for _ in range(3):
            amount = self.balance(at, thief) // self.random.randint(1, 2)
            if amount and not self._ask(at, "thief", amount):
                nonce = int(world.call("Vault", "request_nonce", thief).value)
                asked = (thief, token, amount, world.actor("thief"), nonce, 2**40)
                self._forge(at, leaves.RELEASE, asked)
        self._exit(at, "thief")

    def _forge(self, at: int, kind: leaves.LeafKind, fields: tuple[int | bytes, ...]) -> None:
        chain = self.chains[at]
        leaf = kind.leaf(NETWORK, self.stolen, chain.spec.id, chain.world.at["Vault"], *fields)
        rows = [leaf, keccak(b"another")]
        seal = make_seal(group_key(self.stolen), self.stolen, 10**9, merkle_root(rows))
        forged = Decision(
            kind.name, chain.spec.id, chain.world.at["Vault"], b"", leaf, fields, 0, ()
        )
        data = bring(forged, seal, merkle_proof(rows, 0)).data
        self.counts["forged"] += not self._seal_out(at, data, forged.contract)

    def _usurp(self, at: int) -> None:
        """With the key: seat a committee of one's own, or end the honest one's seals."""
        epoch, thief = self.council.epoch, group_key(99)
        place = (NETWORK, epoch, self.chains[at].spec.id, self.chains[at].world.at["Committee"])
        change = (epoch + 1, x_of(thief), keccak(b"thief"), keccak(b"seats"), 2**40)
        leaf = leaves.COMMITTEE_CHANGE.leaf(*place, *change)
        other = leaves.REVOCATION.leaf(*place, epoch)
        *finality, _ = self.council.votes(epoch, 10**9, merkle_root((leaf, other)))
        seal = make_seal(group_key(self.stolen), epoch, 10**9, merkle_root((leaf, other)))
        words = [(number.to_bytes(32, "big"),) * 2 for number in seal[3:]]
        for call, sibling, what in (
            ("propose_change_by_votes", other, change),
            ("revoke", leaf, epoch),
        ):
            refused = self.send(at, "Committee", call, tuple(finality), words, (sibling,), what)
            assert refused.startswith("committee: "), refused or "a thief changes the committee"

    # --- what must hold

    def check(self) -> None:
        """Compare what is with what may be."""
        tables = {chain.spec.id: chain.table for chain in self.chains}
        held = {
            (chain.spec.id, chain.world.at["DevToken"]): self._held(at)
            for at, chain in enumerate(self.chains)
        }
        assert imbalances(self.network, tables, self.snapshot.book.rules, held) == ()
        for chain in self.chains:
            chain.out = [one for one in chain.out if one[0] > self.now - 8 * HOUR]
            _limited(chain.out)
        taken = sum(self.purse(at, "thief") for at in range(2))
        sums = 2 * self.counts["thefts"] * CAP
        most = sums + sum(CAP * chain.robbed // HOUR for chain in self.chains)
        assert taken <= most, f"thieves took {taken} of at most {most}"
        self._insured()

    def _insured(self) -> None:
        """Insurance pays what accounts lost over all venues and will never have, and for thefts."""
        for who in TRADERS:
            lost = self.robbed[who] - self.came[who]
            for at, chain in enumerate(self.chains):
                result = chain.world.call("Perps", "realised", self.id(who)).value
                lost += self.purse(at, who) - int(result)
            self.worst[who] = max(self.worst[who], lost)
        left = sum(self.balance(at, self.insurance) for at in range(2))
        taken = sum(self.purse(at, "thief") for at in range(2))
        paid, due = 2 * FUND - left, taken + sum(self.worst.values())
        assert paid <= due + 100, f"insurance paid {paid}, where {due} were missing"

    def _answered(self) -> None:
        for (at, who), since in list(self.asked.items()):
            world = self.chains[at].world
            open_ = any(
                one.account == self.id(who)
                for one in withdraw_requests(self.chains[at].spec, self.chains[at].table)
            )
            if not open_:
                del self.asked[at, who]
                self.counts["answered"] += 1
                continue
            waited = self.now - max(since, self.calm_since)
            assert waited <= ANSWER_S, f"{who} waits for {waited} s on chain {world.chain}"
        self.lenders.check()


def stopped_somewhere(snapshot: Snapshot) -> bool:
    """Return whether a breaker holds anything back."""
    return bool(decode(snapshot.book.rules["breakers"]).board)


def _limited(out: list[tuple[int, int]]) -> None:
    """No span of time lets out more than a sum, its leak and what came in."""
    for first, (since, _) in enumerate(out):
        came = went = 0
        for count, (at, amount) in enumerate(out[first:], start=1):
            came, went = came + max(0, -amount), went + max(0, amount)
            assert went <= CAP + CAP * (at - since) // HOUR + came + count
