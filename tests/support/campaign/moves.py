"""A randomised campaign: all contracts, the real rules, honest users and attackers.

    run = Campaign(seed)
    run.play(1_000)       raises `Violation` when an invariant fails (invariants.py)

One chain makes a block every 12 s and is final after 13 minutes; the other makes four blocks a
second. Contracts run as bytecode, and decisions come from the real derivation. Each seed enables
only some kinds of attack, so that one defect does not hide the others.

A simulated Bitcoin chain mines payments up to three hours late. A fifth of all decisions arrives a
view late, and an order that misses its quote takes the feed's price. These are the attacks:

- `steal`: A thief with the committee's key forges every kind of decision until the key is revoked.
- `bond`: An outsider posts many small bonds.
- `flood`: An attacker opens tiny accounts and sends requests from empty ones.
- `dust`: Every debtor and the insurance fund get one token unit in every view.
- `liquidate`: An outsider tries liquidation without keepers on every trader.
- `coins`: Bitcoin payments are in flight when the committee's key changes.
- `orders`: An order auction's winner delivers or misses its turn, or an outsider fills first.
- `standby`: Borrowers request a fill, and then repay, cancel or become insolvent. Keepers fill late
  or never. An outsider fills in part, repeatedly, and without a lock.
- `halt`: A chain makes no blocks for up to two hours.
"""

from collections.abc import Callable, Collection, Sequence
from fractions import Fraction
from functools import partial
from random import Random

from keeper.chain.index.observation import SeenPrice
from keeper.common.abi import word
from keeper.common.hashing import type_hash
from keeper.common.units import PPM
from keeper.contracts.order import ORDER, OrderTerms
from keeper.contracts.records.positions import pool_account
from keeper.contracts.records.vault import queued_leaves
from keeper.devnet.nodes.litecoind import UNITS_PER_COIN, with_litecoin
from keeper.network.deploy.ledger_plan import LTC
from keeper.settings.parameters import Parameters
from tests.support.campaign.absence import Absence
from tests.support.campaign.attackers import Attackers
from tests.support.campaign.backing import check_backing
from tests.support.campaign.bitcoin import Coins
from tests.support.campaign.bonds import Bonds
from tests.support.campaign.chains import CAP, HOUR, QUOTED_TERMS, START, USDC, Chain, deploy
from tests.support.campaign.committee import FOUNDERS
from tests.support.campaign.dust import ask_too_little
from tests.support.campaign.fills import Fills
from tests.support.campaign.flows import Flows
from tests.support.campaign.insurance import FUND, InsuredRisks
from tests.support.campaign.invariants import SAVED, Invariants, require
from tests.support.campaign.key_thief import Thief
from tests.support.campaign.late_coins import move_coins_late
from tests.support.campaign.lenders import Lenders
from tests.support.campaign.network import ModelledNetwork
from tests.support.campaign.orders import Orders
from tests.support.campaign.standby import StandbyOrders
from tests.support.contracts import (
    E8,
    ETH_USD,
    USD,
)

LOOK_S = HOUR // 4
MAX_FROZEN_LOOKS = 12
LEAVE_S = 4 * HOUR
"""A lender who leaves is paid by then: keepers may wait two hours for insurance, and a loan that
the request follows must be priced first."""
PEOPLE = ("ann", "bea", "cid", "dov", "eve", "fay", "gil", "hal", FOUNDERS[0])
"""The first actors. Each can make every move, and the last is also a member."""
WHALE = "largest depositor"
COIN_USD = 80
ATTACKS = ("bond", "coins", "dust", "flood", "halt", "liquidate", "orders", "standby", "steal")
INCIDENTS = (
    "absence",
    "cancellations",
    "flows",
    "frozen feed",
    "unbonding",
    "bank run",
    "small requests",
    "false header",
    "late coins",
)
"""What needs no attacker, but today's contracts. A seed enables some of these too."""
Move = Callable[[int, str], object]


class Campaign(ModelledNetwork):
    """See the module.

    Args:
        seed: of all random choices.
        attacks: names from `ATTACKS` and `INCIDENTS`; the seed chooses them if none are given.
    """

    def __init__(self, seed: int, attacks: Collection[str] | None = None) -> None:
        self.random = Random(seed)
        chosen = [name for name in ATTACKS if self.random.random() < 0.6]
        incidents = Random(f"incidents {seed}")
        chosen += [name for name in INCIDENTS if incidents.random() < 0.6]
        self.attacks = chosen if attacks is None else attacks
        self.price = 2_000
        self._frozen: SeenPrice | None = None
        """The last round of the feeds of ether, while they publish nothing."""
        self.alive_since = START
        """When the keepers were last absent for more than half an hour."""
        chains = [
            Chain(*deploy(chain, "", (ETH_USD, USDC, LTC), QUOTED_TERMS), block_s, final_s)
            for chain, block_s, final_s in ((1, Fraction(12), 780), (2, Fraction(1, 4), 30))
        ]
        mining_delay_s = partial(self.random.choice, [0, HOUR, 3 * HOUR])
        self.coins = Coins(self, PEOPLE, mining_delay_s) if "coins" in self.attacks else None
        super().__init__(chains)
        self.invariants, self.lenders = Invariants(self), Lenders(self, LEAVE_S)
        self.thief, self.attackers = Thief(self), Attackers(self)
        self.risks = InsuredRisks(self)
        self.orders = Orders(self)
        self.standby = StandbyOrders(self) if "standby" in self.attacks else None
        self.fills, self.bonds = Fills(self), Bonds(self)
        self.flows, self.absence = Flows(self), Absence(self)
        for at, chain in enumerate(self.chains):
            chain.observe = partial(self._observe, at)
            for account in (pool_account(self.network, chain.spec.id), self.insurance):
                self.fund(at, account, FUND)
            for actor in PEOPLE:
                self.deposit(at, actor, self.random.randint(100, 5_000) * USD)
            chain.close()
        self.let_pass(1_000)

    @property
    def actors(self) -> tuple[str, ...]:
        """Everyone who makes moves. A gambler stays after its bankruptcy."""
        return (*PEOPLE, *self.attackers.gamblers)

    def token_value(self, chain: int, amount: int) -> int:
        """Return the µUSD of an amount of a chain's only token."""
        is_coin = self.coins and chain == self.coins.spec.id
        return amount * COIN_USD * USD // UNITS_PER_COIN if is_coin else amount

    @property
    def _followed(self) -> list[Chain | Coins]:
        return [*self.chains, self.coins] if self.coins else [*self.chains]

    def _parameters(self) -> Parameters:
        parameters = super()._parameters()
        return with_litecoin(parameters) if self.coins else parameters

    def _marks(self) -> dict[bytes, int]:
        return {ETH_USD: self.price * E8, USDC: E8, LTC: COIN_USD * E8}

    def _readings(self, at: int) -> list[SeenPrice]:
        frozen = self._frozen
        return [
            frozen if frozen and seen.market == ETH_USD else seen for seen in super()._readings(at)
        ]

    def _is_late(self) -> bool:
        return self.random.random() < 0.2

    def _observe(self, at: int, _time: int, topics: Sequence[bytes], data: bytes) -> None:
        self.fills.observe(at, topics, data)
        self.bonds.observe(at, topics, data)

    def _fill_oldest(self, at: int, account: bytes) -> str:
        fill = partial(super()._fill_oldest, at, account)
        return self.fills.judged(at, account, fill) if self.chains[at].observe else fill()

    def deposit(self, at: int, actor: str, amount: int = 0) -> None:
        """Deposit new dollars for a person; a random amount if none is given."""
        amount = amount or self.random.randint(1, 1_000) * USD
        if self.fund(at, self.id(actor), amount):
            chain, losses = self.chains[at], self.risks.accounts[self.id(actor)]
            losses.deposits[chain.spec.id, chain.env.block, chain.env.now] += amount

    def let_pass(self, seconds: int) -> None:
        """Advance time, with a view every quarter of an hour while anything has a deadline.

        Otherwise keepers see only the first quarter and the last hour of a long pause.
        """
        looks = 0
        while seconds > 0:
            queued = any(
                queued_leaves(followed.table, followed.spec.vault) for followed in self.chains
            )
            is_due = self.lenders.leaving or (self.standby and self.standby.is_due)
            urgent = not looks or queued or self.invariants.waiting or is_due
            rest = seconds - HOUR if seconds > HOUR else 2 * LOOK_S
            span = min(seconds, LOOK_S if urgent else rest)
            self.now, seconds, looks = self.now + span, seconds - span, looks + 1
            if span > 2 * LOOK_S:
                self.alive_since = self.now
            for at, chain in enumerate(self.chains):
                chain.go_on(self.now)
                if not self._frozen:
                    self.send(at, "ETH feed", "set_answer", self.price * E8, sender="deployer")
                self._fill(at)
            if self.coins:
                self.coins.go_on(self.now)
                self.coins.check()
            self.attackers.each_view()
            self._view()
            check_backing(self)
            self._keep()
            self._fill_quoted()
            self.invariants.after_view()
            self.lenders.check()
            self.orders.check()
            if self.standby:
                self.standby.check()

    # --- moves

    def play(self, steps: int) -> None:
        """Make some moves, and check the amounts after every tenth and after the last."""
        weights = self._moves()
        for number in range(1, steps + 1):
            (move,) = self.random.choices(list(weights), list(weights.values()))
            move(self.random.randrange(2), self.random.choice(self.actors))
            self.counts["moves"] += 1
            if number % 10 == 0 or number == steps:
                self.invariants.after_moves()

    def _moves(self) -> dict[Move, float]:
        """Return every move of this run with its weight."""
        attackers = self.attackers
        moves: dict[Move, float] = {
            self._wait: 20,
            self.deposit: 10,
            self._move_price: 6,
            self._trade: 15,
            self._close: 10,
            self._withdraw: 8,
            self.leave: 3,
            self._save: 3,
            self._open_intent: 1,
            self.lenders.lend: 2,
            self.lenders.leave: 5,
            self._race: 8,
            self._set_stop: 3,
            attackers.gamble: 1,
        }
        attacks: dict[str, dict[Move, float]] = {
            "absence": {self.absence.move: 0.5},
            "bank run": {self._bank_run: 0.5},
            "cancellations": {self.fills.move: 4},
            "false header": {partial(self.thief.steal, with_false_header=True): 0.3},
            "late coins": {partial(move_coins_late, self): 0.5} if self.coins else {},
            "flows": {self.flows.move: 2, self.orders.fill_signed: 1},
            "frozen feed": {self._freeze_feeds: 1},
            "small requests": {partial(ask_too_little, self): 0.5},
            "unbonding": {self.bonds.move: 3},
            "bond": {attackers.bond: 1},
            "coins": {self.move_coins: 8},
            "dust": {attackers.dust: 2},
            "flood": {attackers.flood: 4},
            "halt": {self._halt: 1},
            "liquidate": {attackers.liquidate: 4},
            "orders": {self.orders.move: 2},
            "standby": {self.standby.move: 8} if self.standby else {},
            "steal": {self.thief.steal: 2, self.thief.cash_out: 3},
        }
        for name in self.attacks:
            moves |= attacks[name]
        return moves

    def _wait(self, at: int, actor: str) -> None:
        self.let_pass(self.random.choice([12, 60, 300, 900, HOUR, 24 * HOUR]))

    def _move_price(self, at: int, actor: str) -> None:
        most = self.random.choice([2, 9, 40])
        self.price = max(200, self.price * (100 + self.random.randint(-most, most)) // 100)

    def move_coins(self, at: int, actor: str) -> None:
        """Let the holders of coins deposit or withdraw."""
        assert self.coins
        self.coins.move(self.random)

    def _halt(self, at: int, actor: str) -> None:
        self.chains[at].halted_until = self.now + self.random.randint(60, 2 * HOUR)

    def _freeze_feeds(self, at: int, actor: str) -> None:
        """Stop the feeds of ether. Once they are stale, the price moves and traders spend."""
        self.let_pass(12)
        self._frozen = SeenPrice(ETH_USD, self.price * E8, self.now)
        for _ in range(MAX_FROZEN_LOOKS):
            if not self.snapshot.state.prices[ETH_USD].stale:
                self.disturbed = self.calm_since = self.now + LOOK_S
                self.let_pass(LOOK_S)
        require(self.snapshot.state.prices[ETH_USD].stale, "status", "a frozen price is not stale")
        self.price = self.price * self.random.choice([95, 105]) // 100
        for trader in self.actors:
            if self.size(at, trader) or trader == actor:
                self.spend(at, trader)
        self.lenders.leave(at, actor)
        for _ in range(3):
            self.disturbed = self.calm_since = self.now + LOOK_S
            self.let_pass(LOOK_S)
        self._frozen = None
        self.let_pass(12)

    def _bank_run(self, at: int, actor: str) -> None:
        """Let the largest depositor withdraw everything, and others follow it."""
        if not self.fund(at, self.id(WHALE), 10 * FUND):
            return
        self.let_pass(24 * HOUR)
        self.ask(at, WHALE, self.balance(at, self.id(WHALE)))
        for follower in self.random.sample(self.actors, 6):
            self.let_pass(2 * LOOK_S)
            self._withdraw(at, follower)
            self.lenders.leave(at, follower)

    def _trade(self, at: int, actor: str) -> None:
        """Open or grow a position, with new credit or with what is left of the old."""
        if self.random.random() < 0.7:
            self._request_credit(at, actor)
            self.let_pass(self.chains[at].final_s + 120)
        self._open(at, actor)

    def _request_credit(self, at: int, actor: str, backing: int = 0) -> None:
        margin = self.snapshot.margins.get(self.id(actor))
        backing = backing or max(0, margin.equity if margin else 0)
        limit = backing * self.random.choice([5, 10, 20, 50]) // 100
        self.send(at, "Perps", "request_credit", 0, limit, sender=actor)

    def _open(self, at: int, actor: str) -> None:
        self.order(at, actor, self.random.randint(1, 200) * E8 // 100 * self.random.choice([1, -1]))

    def spend(self, at: int, actor: str, amount: int = 0) -> None:
        """Ask to lend an amount, to withdraw it, or to let it back a credit; 0 for a random one."""
        request = self.random.choice([self.lenders.lend, self._withdraw, self._request_credit])
        request(at, actor, amount)

    def _race(self, at: int, actor: str) -> None:
        """Spend twice, the second time at once or just before the first request is final."""
        self.spend(at, actor)
        self.let_pass(self.random.choice([0, *(chain.final_s - 12 for chain in self.chains)]))
        at = self.random.randrange(2)
        self.spend(at, actor)
        self.let_pass(36)
        self._open(at, actor)

    def _set_stop(self, at: int, actor: str) -> None:
        holders = [holder for holder in self.actors if self.size(at, holder)]
        if holders and self.network.contracts_on(self.chains[at].spec.id).has_triggers:
            side, factor = self.random.choice([(0, 0.95), (1, 1.05)])
            share_ppm = self.random.choice([PPM // 2, PPM])
            self.set_trigger(at, self.random.choice(holders), side, factor * self.price, share_ppm)

    def _close(self, at: int, actor: str) -> None:
        """Close a position, and try to exit before the loss is cleared."""
        if self.order(at, actor, self.size(at, actor), closes=True):
            require(bool(self._exit(at, actor)), "insurance", f"{actor} left with an open position")

    def _withdraw(self, at: int, actor: str, amount: int = 0) -> None:
        amount = amount or self.balance(at, self.id(actor)) * self.random.randint(1, 100) // 100
        if not self.ask(at, actor, amount):
            self.invariants.withdrawals.pop((at, actor), None)  # this request replaces that one

    def _save(self, at: int, actor: str) -> None:
        """Let an actor without obligations ask for a small amount, which must be paid in time."""
        waiting = self.invariants.withdrawals
        for saver in (actor, *self.actors):
            if (at, saver) not in waiting and self.invariants.can_withdraw(at, saver):
                if not self.ask(at, saver, SAVED):
                    waiting[at, saver] = self.now
                return

    def leave(self, at: int, actor: str) -> None:
        """Begin or finish an exit without keepers, also with a position or a debt."""
        refused = self._exit(at, actor)
        self.counts["exits"] += not refused
        expired = ("vault: exit expired", "vault: begin anew")  # current and released wording
        if refused in ("vault: no exit under way", *expired):
            self.send(at, "Vault", "start_exit", 0, sender=actor)

    def _exit(self, at: int, actor: str) -> str:
        env = self.chains[at].env
        return self.send(at, "Vault", "exit", 0, env.at["DevToken"], env.actor(actor), sender=actor)

    def _open_intent(self, at: int, actor: str) -> None:
        """Open a cross-chain order, small or far above the hourly limit, that is never filled."""
        env, other = self.chains[at].env, self.chains[1 - at].env
        amount = self.random.choice([CAP // 4, 500 * CAP])
        self.send(at, "DevToken", "mint", env.actor("user"), amount)
        self.send(at, "DevToken", "approve", env.at["Intents"], amount, sender="user")
        output = (word(other.at["DevToken"]), amount, word(other.actor("user")), bytes(32))
        order = OrderTerms(
            env.at["DevToken"], amount, *output, other.chain, word(other.at["Intents"])
        )
        call = (env.now + 96 * HOUR, type_hash(ORDER), order.encode())
        self.counts["intents"] += not self.send(at, "Intents", "open", call, sender="user")
