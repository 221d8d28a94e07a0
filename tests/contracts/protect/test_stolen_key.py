"""A thief with the executors' keys costs the owner no more than the signed fees and slippage.

The owner has signed orders of every kind, which share allowances. The thief uses them with its own
router, lender and token hook, and signs orders of its own that name hostile contracts. In between,
time passes, prices move, the owner borrows and cancels, and USDC blocks accounts. The checker
reads balances and positions from the tokens and venues, before and after each transaction.
"""

import random
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import replace

import pytest

from keeper.common.abi import calldata
from keeper.guard.orders import calls
from keeper.guard.orders.model import (
    ANY_HEALTH,
    PRICE_SCALE,
    UNLIMITED,
    BridgeOrder,
    OrderAction,
    SignedProtectOrder,
    Source,
)
from tests.support.contracts import Reverted
from tests.support.guard.order_chain import (
    ADMIN,
    BYSTANDER,
    CHAIN,
    DAY,
    KEEPER,
    OWNER,
    PROTECT,
    STRANGER,
    OrderChain,
    with_limits,
    with_terms,
)
from tests.support.protocols.lending import ETHER, USD

pytestmark = pytest.mark.anvil
VENUES, TOKENS = ("aave", "morpho"), ("usdc", "usdt", "weth")
APPROVED = (*TOKENS, "a_usdc", "a_weth", "vault")
ROUNDING = 8
"""Token units that Aave, Morpho and the vault may round away in one transaction."""
STOP = 1_790


def owners_orders(deployment):
    pairs = [(funds, "usdc") for funds in ("usdc", "a_usdc", "vault", "usdt", "weth", "collateral")]
    pairs += [("weth", "weth"), ("usdt", "weth")]
    orders = [deployment.protection(funds, at, token) for at in VENUES for funds, token in pairs]
    orders += [
        deployment.protection(
            "collateral", venue, action=OrderAction.CLOSE, below_ppm=ANY_HEALTH,
            above_ppm=ANY_HEALTH, stop_price=STOP * USD * PRICE_SCALE // ETHER,
        )
        for venue in VENUES
    ]  # fmt: skip
    bridges = (("cctp", "vault"), ("across", "usdc"), ("hyperliquid", "a_usdc"))
    orders += [deployment.bridging(*bridge) for bridge in bridges]
    # Low limits, so that a run reaches them.
    return [
        with_limits(
            order, daily=order.terms.limits.daily // 10, total=order.terms.limits.total // 10
        )
        for order in orders
    ]


class Campaign:
    def __init__(self, deployment, seed):
        self.random, self.deployment = random.Random(seed), deployment
        self.chain = OrderChain(deployment)
        self.chain.env.mine(1, DAY // 4 - self.chain.env.now % (DAY // 4))  # whatever the real time
        self.at, self.puppet = deployment.at, deployment.at["puppet"]
        self.names = {address: name for name, address in self.at.items()}
        self.orders, self.cancelled = owners_orders(deployment), set()
        self.taken, self.outcomes = defaultdict(list), Counter()

    def holdings(self, who):
        chain = self.chain
        held = {name: chain.balance(name, who) for name in APPROVED}
        held["vault"] = chain.read("vault", "convertToAssets(uint256)", held["vault"])
        held["morpho"], held["morpho debt"] = chain.position("morpho", who)
        return held | {"debt": chain.balance("debt", who)}

    def dollars(self, name, units):
        """Return a value in 10**-18 dollars."""
        if name in ("weth", "a_weth", "morpho"):
            return units * self.chain.price
        return units * (ETHER // USD) * (-1 if name.endswith("debt") else 1)

    def thefts(self):
        """Return calls that a hostile contract tries in the middle of a use."""
        chain, victim = self.chain, self.random.choice([OWNER, BYSTANDER])
        victim, token = chain.accounts[victim], self.at[self.random.choice(APPROVED)]
        take = "transferFrom(address,address,uint256)"
        again = calls.protect_call(chain.signed(self.orders[0]), USD, deadline=UNLIMITED, fee=USD)
        liquidate = calldata(
            "liquidationCall(address,address,address,uint256,bool)",
            self.at["weth"], self.at["usdc"], chain.owner, 1_000 * USD, False,
        )  # fmt: skip
        tried = [
            (token, calldata(take, victim, self.puppet, 1_000)),
            (token, calldata(take, PROTECT, self.puppet, 1_000)),
            (PROTECT, again.data),
            (PROTECT, calldata("onMorphoRepay(uint256,bytes)", 1, b"")),
            (PROTECT, calldata("onMorphoFlashLoan(uint256,bytes)", 1, b"")),
            (PROTECT, calldata("run_swaps(address,address,address)", token, token, self.puppet)),
            (self.at["aave"], liquidate),
        ]
        return [(*call, False) for call in self.random.sample(tried, self.random.randrange(4))]

    def protect(self, signed, sender):
        order, pick, chain = signed.order, self.random.choice, self.chain
        dollar = ETHER // chain.price if order.token == self.at["weth"] else USD
        amount = pick([1, 49, dollar, 200 * dollar, 2_500 * dollar, 2_500 * dollar, 5_900 * dollar])
        amount = pick([amount] * 9 + [40_000 * dollar, UNLIMITED])
        fee = pick([0, UNLIMITED, UNLIMITED])
        choices = {"deadline": UNLIMITED, "fee": fee}
        needed = min(amount, 10**5 * dollar) + min(fee, order.terms.limits.max_fee(amount))
        if order.terms.funds.source == Source.COLLATERAL and not order.loan.is_morpho:
            choices["lender"] = pick([bytes(20), self.at["morpho"], self.puppet])
            needed += 0 if any(choices["lender"]) else -(-amount * 5 // 10_000) % 10**12
            lend = calldata("transfer(address,uint256)", PROTECT, pick([amount, amount, 0]))
            back = calldata("transferFrom(address,address,uint256)", PROTECT, self.puppet, amount)
            callback = calldata("onMorphoFlashLoan(uint256,bytes)", amount, b"")
            loan = [(order.token, lend, False), (PROTECT, callback, True)]
            chain.teach(0, [*loan, (order.token, back, False), *self.thefts()])
        if order.swaps or pick([True, False, False]):
            output = pick([needed, needed, needed, needed - 1, needed + dollar, 0])
            executor = self.puppet if sender == "puppet" else chain.accounts[sender]
            choices["swaps"] = chain.greedy_swap(order, output, executor, self.thefts())
        return calls.protect_call(signed, amount, **choices)

    def bridge(self, signed):
        order, pick = signed.order, self.random.choice
        amount = pick([USD, 100 * USD, 2_500 * USD, 5_900 * USD])
        fees = order.terms.limits.max_fee(amount) + pick([0, 0, 0, 1, USD])
        fee = self.random.randint(0, fees)
        key = (order.terms.owner, order.destination)
        return calls.bridge_call(
            signed, amount, deadline=UNLIMITED, fee=fee, bridge_fee=fees - fee, fill_window_s=60,
            count=self.chain.read("protect", "last_transfer(address,uint256)", *key),
        )  # fmt: skip

    def forge(self, order):
        """Return an order that the thief signed, with its own contracts in some places."""
        pick, chain, funds = self.random.choice, self.chain, order.terms.funds
        order = with_terms(order, funds=replace(funds))
        object.__setattr__(order.terms, "owner", pick([chain.keeper] * 3 + [chain.owner]))
        hostile = [self.puppet, *(self.at[name] for name in APPROVED), PROTECT]
        places = [(order.terms.funds, name) for name in ("asset", "share", "pool")]
        places.append((order, "bridge" if isinstance(order, BridgeOrder) else "token"))
        for part, name in self.random.sample(places, self.random.randrange(3)):
            object.__setattr__(part, name, pick(hostile))
        chain.teach(0, self.thefts())
        signature = chain.signed(with_terms(self.orders[0], owner=chain.keeper)).signature
        return SignedProtectOrder(order, signature)

    def attack(self, *, forged):
        chain, order = self.chain, self.random.choice(self.orders)
        sender = (
            KEEPER if forged else self.random.choice([KEEPER] * 5 + ["puppet"] * 4 + [STRANGER])
        )
        signed = self.forge(order) if forged else chain.signed(order)
        chain.teach(2, self.thefts())
        is_bridge = isinstance(order, BridgeOrder)
        call = self.bridge(signed) if is_bridge else self.protect(signed, sender)
        before, others = self.holdings(OWNER), self.holdings(BYSTANDER)
        health = {venue: chain.health(venue) for venue in VENUES}
        try:
            logs = chain.transact(call, sender)
        except Reverted as error:
            self.outcomes[str(error)] += 1
            return
        after = self.holdings(OWNER)
        for name, units in self.holdings(BYSTANDER).items():
            assert abs(units - others[name]) <= (name in ("morpho debt", "vault")), name
        for name in TOKENS:
            for spender in (self.puppet, *(self.at[at] for at in (*VENUES, "across", "cctp"))):
                assert chain.read(name, "allowance(address,address)", PROTECT, spender) == 0
        assert all(chain.health(venue) >= health[venue] - 1e-9 for venue in VENUES)
        lost = sum(self.dollars(name, before[name] - after[name]) for name in before)
        if forged:
            self.outcomes["forged"] += 1
            assert lost <= self.dollars("usdc", 2)
            return
        assert sender != STRANGER
        assert order not in self.cancelled
        assert chain.env.now <= order.terms.until
        if is_bridge:
            (delivery,) = chain.deliveries(logs)
            assert delivery.recipient == (order.forwarder if order.hook else chain.owner)
            assert (delivery.hook, delivery.amount >= 98 * USD) == (order.hook, True)
            lost -= self.dollars("usdc", delivery.amount)
        else:
            venue = self.names[order.loan.venue]
            assert health[venue] * 1e6 < order.below_ppm + 1 or order.below_ppm == ANY_HEALTH
            assert chain.health(venue) * 1e6 <= order.above_ppm + 1 or order.above_ppm == ANY_HEALTH
            assert not order.stop_price or chain.price <= STOP
        self.check_limits(order, before, after, lost)
        self.outcomes[self.orders.index(order)] += 1
        if self.random.random() < 0.8:
            with suppress(Reverted):
                self.borrow_more()

    def check_limits(self, order, before, after, lost):
        funds, limits, now = order.terms.funds, order.terms.limits, self.chain.env.now
        sells_at_morpho = funds.source == Source.COLLATERAL and order.loan.is_morpho
        place = "morpho" if sells_at_morpho else self.names[funds.approved_token]
        taken = before[place] - after[place]
        allowed = self.dollars(self.names[funds.asset], order.cost_of(taken + ROUNDING))
        assert lost <= allowed + self.dollars("usdc", ROUNDING)
        self.taken[order].append((now, taken - ROUNDING))
        assert sum(units for at, units in self.taken[order] if at >= now - DAY) <= limits.daily
        assert sum(units for _, units in self.taken[order]) <= limits.total

    def wait(self):
        edge = DAY // 4 - self.chain.env.now % (DAY // 4)
        self.chain.env.mine(1, self.random.choice([12, edge - 1, edge, edge + DAY // 2, DAY - 1]))

    def move_price(self):
        self.chain.set_price(self.random.randint(1_770, 1_850))

    def borrow_more(self):
        """Bring both loans back to a health factor of 1.06 at the lowest price."""
        chain, owner = self.chain, self.chain.owner
        for venue, threshold in (("aave", 83), ("morpho", 86)):
            collateral, debt = chain.position(venue)
            more = collateral * 1_770 * USD * threshold // (106 * ETHER) - debt
            if more > 0 and venue == "aave":
                borrow = "borrow(address,uint256,uint256,uint16,address)"
                chain.send(OWNER, venue, borrow, self.at["usdc"], more, 2, 0, owner)
            elif more > 0:
                borrow = "borrow((address,address,address,address,uint256),uint256,uint256,"
                borrow += "address,address)"
                chain.send(OWNER, venue, borrow, self.deployment.market, more, 0, owner, owner)

    def meddle(self):
        """Block an account or unblock all, change the token's behaviour, donate, or cancel."""
        chain, pick = self.chain, self.random.choice
        blockable = (chain.owner, chain.keeper, PROTECT, calls.sandbox_of(chain.keeper))
        for account in blockable:
            function = pick(["blacklist(address)"] + ["unBlacklist(address)"] * 11)
            chain.send(ADMIN, "usdc", function, account)
        hook = pick([self.puppet, bytes(20)])
        chain.send(ADMIN, "usdt", "behave(uint256,address)", pick([0] * 5 + [1]), hook)
        receiver = pick([PROTECT, self.at["vault"], calls.sandbox_of(self.puppet)])
        if pick([True, False, False, False]):
            order = pick(self.orders)
            chain.transact(calls.cancel_call(order), OWNER)
            self.cancelled.add(order)
        chain.send("puppet", pick(TOKENS), "transfer(address,uint256)", receiver, pick([1, USD]))

    def run(self, steps):
        self.chain.send("puppet", "usdc", "approve(address,uint256)", self.at["aave"], UNLIMITED)
        for name in TOKENS:  # the thief's own orders need funds
            self.chain.send("puppet", name, "transfer(address,uint256)", self.chain.keeper, 10**13)
            self.chain.send(KEEPER, name, "approve(address,uint256)", PROTECT, UNLIMITED)
        events = (self.wait, self.move_price, self.borrow_more, self.meddle)
        for _ in range(steps):
            draw = self.random.random()
            if draw < 0.8:
                self.attack(forged=draw < 0.12)
            else:
                with suppress(Reverted):  # for instance by the blocklist
                    self.random.choice(events)()
        self.chain.transact(calls.revoke_call(CHAIN), OWNER)
        self.cancelled.update(self.orders)
        for _ in range(10):
            self.attack(forged=False)
        return self.outcomes


def test_a_thief_costs_at_most_the_signed_fees_and_slippage(deployment):
    outcomes = Campaign(deployment, seed=0).run(200)
    assert len([order for order in outcomes if isinstance(order, int)]) >= 12, outcomes


@pytest.mark.more_seeds
def test_a_thief_costs_no_more_in_a_long_campaign(deployment):
    outcomes = sum((Campaign(deployment, seed).run(500) for seed in range(1, 9)), Counter())
    print(outcomes)
    limits = ("daily limit exceeded", "total limit exceeded", "slippage exceeded", "fee too high")
    expected = [*range(len(owners_orders(deployment))), "forged"]
    expected += [f"protect: {reason}" for reason in (*limits, "healthy", "cancelled")]
    assert [outcome for outcome in expected if not outcomes[outcome]] == []
