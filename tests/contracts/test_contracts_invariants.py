"""Contract invariants that hold after every step of any sequence of actions.

    deposits, withdrawals, transfers, exits ─┐
    credits, trades, liquidations, prices ───┤─▶ one chain ─▶ sums, locks, replay, sum of Realised
    bonds, locks, slashes, penalties ────────┘                 re-entrant and fee-taking tokens too

A reverted step must change nothing. Sealed decisions are pooled and may be submitted late, twice,
in any order, or never. A reorg rolls some of them back.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, cast

import pytest
from coincurve import PrivateKey
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from keeper.common.hashing import abi_hash, keccak, type_hash
from keeper.common.units import symbol_text
from keeper.contracts import encode_call, leaves
from tests.support.contracts import (
    BTC_USD,
    E8,
    EPOCH,
    ETH_USD,
    ETHER,
    USD,
    ContractEnv,
    Reverted,
    Sealed,
    account_id,
    award_fields,
    award_tuple,
    build_env,
    compact,
    keep_root,
    republish_prices,
    seat,
    vote_digest,
)

HOSTILE = Path(__file__).parent / "hostile"
USERS = ("alice", "bob", "carol")
KEEPERS = ("keeper 0", "keeper 1", "keeper 2")
TOKENS = ("DevToken", "FeeToken", "ReentrantToken")
CONFIG = keccak(b"config")
WHO = st.sampled_from(USERS)
NOW = st.booleans()
KEEPER = st.sampled_from(range(len(KEEPERS)))
TOKEN = st.sampled_from(TOKENS)
AMOUNT = st.sampled_from([1, 7, USD, 100_000 * USD, 100_001 * USD, 150_000 * USD])
KEYS = (PrivateKey(keccak(b"dealer")), PrivateKey(keccak(b"second group")))
"""Group keys of the two epochs; the first is the one the test environment is built with."""
successes: Counter[str] = Counter()
"""How often each function succeeded, over all runs."""


def hostile_env() -> ContractEnv:
    """A hub chain with two hostile tokens, on which every user has approved the vault."""
    env = build_env()
    env.deploy_source("FeeToken", HOSTILE / "FeeToken.vy", 1)
    env.deploy_source("ReentrantToken", HOSTILE / "ReentrantToken.vy")
    for token in TOKENS:
        for who in USERS:
            env.call(token, "mint", env.actor(who), 10**13)
            env.call(token, "approve", env.at["Vault"], 10**14, sender=who)
    reentrant = env.at["ReentrantToken"]
    env.call("ReentrantToken", "mint", reentrant, 10**13)
    env.call("ReentrantToken", "approve_own", env.at["Vault"], 10**13)
    again = encode_call("Vault", "deposit_for", account_id(env.actor("alice")), reentrant, 7)
    env.call("ReentrantToken", "arm", env.at["Vault"], again)
    for name in (*USERS, "reporter", "passer-by", "payee", *KEEPERS):
        env.actor(name)
    return env


class Chain(RuleBasedStateMachine):
    """One environment that is rolled back at the end of each run."""

    env: ContractEnv

    def __init__(self) -> None:
        super().__init__()
        self.anchor: AbstractContextManager[Any] = self.env.anchor()
        self.anchor.__enter__()
        self.bag: list[Callable[[], None]] = []
        self.made: dict[bytes, int] = {}
        self.served: dict[bytes, int] = {}
        self.queued: list[bytes] = []
        self.changed = True
        self.epoch = EPOCH

    def teardown(self) -> None:
        self.anchor.__exit__(None, None, None)

    def send(self, name: str, function: str, *args: object, **options: Any) -> bool:
        """Send a transaction, and return whether it succeeded."""
        try:
            receipt = self.env.call(name, function, *args, **options)
        except Reverted:
            return False
        self.changed = True
        successes[function] += 1
        for contract in ("Vault", "Perps", "Awards", "Bonds"):
            for event in self.env.events(receipt, contract, "LeafUsed"):
                self.served[event["leaf"]] = self.served.get(event["leaf"], 0) + 1
                assert self.made[event["leaf"]] == self.epoch or not self.is_expired()
        logged = [event["leaf"] for event in self.env.events(receipt, "Vault", "Queued")]
        self.queued += [leaf for leaf in logged if leaf not in self.queued]
        return True

    def seal(self, leaf: bytes) -> Sealed:
        """Seal a leaf as the committee of the epoch, and remember which."""
        self.made[leaf] = self.epoch
        return self.env.seal(leaf, epoch=self.epoch, key=KEYS[self.epoch - EPOCH])

    def place(self, name: str) -> tuple[bytes, int, int, bytes]:
        """Return the prefix of a leaf of this epoch."""
        return self.env.place(name, self.epoch)

    def attest(self, name: str, type_string: str, word: bytes) -> bytes:
        """Return an attestation's leaf of this epoch."""
        event = abi_hash(("bytes32", "bytes32"), (type_hash(type_string), word))
        return leaves.ATTESTATION_LEAF.leaf(*self.place(name), event_hash=event)

    def is_expired(self) -> bool:
        """Return whether the first committee's key has expired."""
        return not self.env.call("Committee", "is_active", EPOCH).value

    @precondition(lambda self: self.epoch == EPOCH)
    @rule(roll=st.integers(0, 7))
    def the_committee_changes(self, roll: int) -> None:
        """Occasionally rotate the committee, after which the old key soon expires."""
        if roll:
            return
        seat(self.env, KEYS[1], 12, self.send)
        self.epoch += 1
        self.env.mine(20)
        for late in self.bag[:3]:
            late()

    def decide(
        self, name: str, function: str, leaf: bytes, fields: dict[str, Any], now: bool = True
    ) -> None:
        """Seal a decision and add it to the pool, optionally submitting it immediately."""
        sealed = self.seal(leaf)
        if function == "penalise":
            sealed = keep_root(self.env, sealed)
        self.bag.append(lambda: self._bring(name, function, sealed, leaf, fields))
        if now:
            self.bag[-1]()

    def _bring(
        self, name: str, function: str, sealed: Sealed, leaf: bytes, fields: dict[str, Any]
    ) -> None:
        if self.made[leaf] != self.epoch and self.is_expired():
            successes["brought too late"] += 1
        self.send(name, function, sealed.seal, sealed.proof(leaf), *fields.values())

    @precondition(lambda self: self.bag)
    @rule(pick=st.integers(0, 10**6))
    def bring_a_decision(self, pick: int) -> None:
        self.bag[pick % len(self.bag)]()

    @precondition(lambda self: self.bag)
    @rule(pick=st.integers(0, 10**6))
    def a_block_is_reorganised(self, pick: int) -> None:
        before, waiting = dict(self.served), list(self.queued)
        with self.env.anchor():
            self.bag[pick % len(self.bag)]()
        self.served, self.queued = before, waiting

    @rule(blocks=st.sampled_from([1, 1, 5, 60, 250]))
    def time_passes(self, blocks: int) -> None:
        self.env.mine(blocks)

    @invariant()
    def the_laws_hold(self) -> None:
        if self.changed:  # a reverted step changed nothing
            self.changed = False
            assert all(times == 1 for times in self.served.values())
            self.check()

    def check(self) -> None:
        """Assert this machine's invariants."""


class VaultChain(Chain):
    """Deposits, requests, releases, transfers, big ones, stops and exits over three tokens."""

    @initialize()
    def start(self) -> None:
        self.nonce = 0
        for who in USERS:
            for token in ("DevToken", "ReentrantToken"):
                self.send("Vault", "deposit", 0, self.env.at[token], 10**12, sender=who)

    def balance(self, who: str, token: str) -> int:
        account = account_id(self.env.actor(who))
        return int(self.env.call("Vault", "balance_of", account, self.env.at[token]).value)

    @rule(who=WHO, token=TOKEN, amount=AMOUNT)
    def deposit(self, who: str, token: str, amount: int) -> None:
        succeeded = self.send("Vault", "deposit", 0, self.env.at[token], amount, sender=who)
        assert succeeded or token == "FeeToken"

    @rule(who=WHO, token=TOKEN, amount=AMOUNT, now=NOW)
    def request(self, who: str, token: str, amount: int, now: bool) -> None:
        env, payee = self.env, self.env.actor("payee")
        asked = env.call("Vault", "request_withdraw", 0, env.at[token], amount, payee, sender=who)
        (event,) = env.events(asked, "Vault", "WithdrawRequested")
        fields: dict[str, Any] = {
            "account": account_id(env.actor(who)),
            "token": env.at[token],
            "amount": amount,
            "to": payee,
            "nonce": event["nonce"],
            "expiry": env.now + 500,
        }
        leaf = leaves.RELEASE_LEAF.leaf(*self.place("Vault"), **fields)
        self.decide("Vault", "release", leaf, fields, now)

    @rule(who=WHO, token=TOKEN)
    def cancel(self, who: str, token: str) -> None:
        self.send("Vault", "cancel_withdraw", 0, self.env.at[token], sender=who)

    @rule(source=WHO, to=WHO, token=TOKEN, amount=AMOUNT, now=NOW)
    def transfer(self, source: str, to: str, token: str, amount: int, now: bool) -> None:
        env = self.env
        self.nonce += 1
        fields: dict[str, Any] = {
            "source": account_id(env.actor(source)),
            "to": account_id(env.actor(to)),
            "token": env.at[token],
            "amount": amount,
            "nonce": self.nonce,
            "expiry": env.now + 500,
        }
        leaf = leaves.TRANSFER_LEAF.leaf(*self.place("Vault"), **fields)
        self.decide("Vault", "transfer", leaf, fields, now)

    @rule(who=WHO, halt=st.booleans())
    def a_big_one(self, who: str, halt: bool) -> None:
        self.request(who, "DevToken", 100_001 * USD, True)
        if self.queued:
            self.finish_or_stop(len(self.queued) - 1, halt)

    @precondition(lambda self: self.queued)
    @rule(pick=st.integers(0, 10**6), halt=st.sampled_from([False, False, True]))
    def finish_or_stop(self, pick: int, halt: bool) -> None:
        leaf = self.queued[pick % len(self.queued)]
        if not halt:
            for _ in range(2):
                self.env.mine(25)
                self.send("Vault", "finish", leaf)
            return
        stop = self.attest("Vault", "Stop(bytes32 leaf)", leaf)
        if stop not in self.served:
            self.decide("Vault", "stop", stop, {"leaf": leaf})

    @rule(who=WHO, token=TOKEN, blocks=st.sampled_from([0, 199, 200]))
    def exit(self, who: str, token: str, blocks: int) -> None:
        self.send("Vault", "start_exit", 0, sender=who)
        self.env.mine(blocks)
        args = (0, self.env.at[token], self.env.actor("payee"))
        succeeded = self.send("Vault", "exit", *args, sender=who)
        assert not succeeded or blocks == 200

    def check(self) -> None:
        """The vault's balance of each token equals its liabilities."""
        env = self.env
        waiting = [env.call("Vault", "queued", leaf).value for leaf in self.queued]
        for token in TOKENS:
            at = env.at[token]
            owed = sum(self.balance(who, token) for who in USERS)
            owed += sum(p[4] for p in waiting if p[0] and bytes.fromhex(p[3][2:]) == at)
            held = env.call(token, "balanceOf", env.at["Vault"]).value
            assert held == owed
        assert env.call("ReentrantToken", "successes").value == 0


class VenueChain(Chain):
    """Credits, trades, prices, funding, awards, public liquidation and the split of prices."""

    @initialize()
    def start(self) -> None:
        self.tasks: dict[bytes, int] = {}
        for i in range(len(KEEPERS)):
            admin = self.env.actor(f"admin {i}")
            self.send("Bonds", "join", admin, b"", sender=KEEPERS[i], value=2 * ETHER)
        for who in USERS:
            self.credit(who, 30_000 * USD, 2_000)
            self.grow(who, ETH_USD, 5 * E8)
            self.fill(who)

    @rule(
        who=WHO,
        limit=st.integers(0, 50_000 * USD),
        life=st.sampled_from([20, 2_000]),
        now=NOW,
    )
    def credit(self, who: str, limit: int, life: int, now: bool = True) -> None:
        env = self.env
        asked = env.call("Perps", "request_credit", 0, limit, sender=who)
        (event,) = env.events(asked, "Perps", "CreditRequested")
        fields: dict[str, Any] = {
            "account": account_id(env.actor(who)),
            "limit": limit,
            "nonce": event["nonce"],
            "expiry": env.now + life,
        }
        leaf = leaves.CREDIT_LEAF.leaf(*self.place("Perps"), **fields)
        self.decide("Perps", "apply_credit", leaf, fields, now)

    @rule(
        who=WHO,
        market=st.sampled_from([ETH_USD, BTC_USD]),
        size=st.integers(-20 * E8, 20 * E8),
    )
    def grow(self, who: str, market: bytes, size: int) -> None:
        """An opening is taken only within the credit."""
        env, account = self.env, account_id(self.env.actor(who))
        if self.send("Perps", "order", 0, market, size, False, 0, sender=who):
            limit, _, expiry, _ = env.call("Perps", "credit", account).value
            imr, _, unrealised = env.call("Perps", "exposure", account).value
            price = env.call(f"{symbol_text(market)[:3]} feed", "latestAnswer").value
            assert imr + max(0, -unrealised) + abs(size) * price // 10**11 <= limit
            assert env.now <= expiry

    @rule(who=WHO, market=st.sampled_from([ETH_USD, BTC_USD]), size=st.integers(1, 30 * E8))
    def shrink(self, who: str, market: bytes, size: int) -> None:
        account = account_id(self.env.actor(who))
        held = abs(self.env.call("Perps", "position", account, market).value[0])
        is_busy = self.env.call("Perps", "waiting", account).value
        succeeded = self.send("Perps", "order", 0, market, min(size, held), True, 0, sender=who)
        assert succeeded or held == 0 or is_busy

    @rule(who=WHO)
    def fill(self, who: str) -> None:
        """With a price, an order always completes."""
        env, account = self.env, account_id(self.env.actor(who))
        if not env.call("Perps", "waiting", account).value:
            return
        republish_prices(env)
        done = env.call("Perps", "fill", account, account_id(env.actor("passer-by")))
        self.changed = True
        (filled,) = env.events(done, "Perps", "Filled")
        successes["traded"] += filled["size"] != 0

    @rule(feed=st.sampled_from([("ETH", 2_000), ("BTC", 60_000)]), ppm=st.integers(500, 2_000))
    def price(self, feed: tuple[str, int], ppm: int) -> None:
        answer = feed[1] * E8 * ppm // 1_000
        self.send(f"{feed[0]} feed", "set_answer", answer, sender="deployer")

    @rule(
        who=WHO,
        winner=KEEPER,
        price=st.sampled_from([0, USD]),
        size=st.integers(1, 20 * E8),
        same=st.booleans(),
        now=NOW,
    )
    def award(self, who: str, winner: int, price: int, size: int, same: bool, now: bool) -> None:
        env = self.env
        task = keccak(b"%d" % (len(self.tasks) if not same else 0))
        self.tasks.setdefault(task, 0)
        fields = award_fields(
            env,
            task=task,
            account=account_id(env.actor(who)),
            max_size=size,
            price=price,
            ranks=(env.actor(KEEPERS[winner]), env.actor(KEEPERS[(winner + 1) % 3])),
        )
        leaf = leaves.AWARD_WITH_PRICE_LEAF.leaf(*self.place("Awards"), **fields)
        sealed = keep_root(env, self.seal(leaf))
        args = (sealed.seal, sealed.proof(leaf), award_tuple(fields), size)

        def bring(keeper: str) -> None:
            purse = account_id(env.actor(keeper))
            if self.send("Awards", "execute", *args, purse, sender=keeper):
                self.tasks[task] += 1

        if now:
            bring(KEEPERS[winner])
        self.bag.extend(lambda keeper=keeper: bring(keeper) for keeper in KEEPERS)  # type: ignore[misc]  # mypy cannot infer a lambda with a default

    @rule(who=WHO)
    def heal(self, who: str) -> None:
        for task in self.tasks:
            leaf = self.attest("Awards", "Healed(bytes32 task)", task)
            if leaf not in self.served:
                self.decide("Awards", "void", leaf, {"task": task})

    @rule(who=WHO, size=st.integers(1, 20 * E8))
    def public(self, who: str, size: int) -> None:
        account = account_id(self.env.actor(who))
        self.send("Perps", "flag", account)
        purse = account_id(self.env.actor("passer-by"))
        self.send("Perps", "liquidate_public", account, ETH_USD, size, purse)

    @rule()
    def distribute(self) -> None:
        self.send("Perps", "distribute")

    @rule(pick=st.integers(0, 10**6))
    def a_block_is_reorganised(self, pick: int) -> None:
        tasks = dict(self.tasks)
        before = dict(self.served)
        if self.bag:
            with self.env.anchor():
                self.bag[pick % len(self.bag)]()
        self.served, self.tasks = before, tasks

    def check(self) -> None:
        """Realised sums to zero, tasks are executed once, the skew is the sum of sizes."""
        env = self.env
        names = [*USERS, *KEEPERS, "house", "passer-by", *(f"share {i}" for i in range(4))]
        accounts = [account_id(env.actor(name)) for name in names]
        accounts.append(env.call("Perps", "pot").value)
        assert sum(env.call("Perps", "realised", a).value for a in accounts) == 0
        assert all(times <= 1 for times in self.tasks.values())
        for market in (ETH_USD, BTC_USD):
            sizes = [
                env.call("Perps", "position", account_id(env.actor(who)), market).value[0]
                for who in USERS
            ]
            assert env.call("Perps", "skew", market).value == sum(sizes)


class BondChain(Chain):
    """Bonds, locks, penalties, evidence true and false, leaving and claiming."""

    @initialize()
    def start(self) -> None:
        self.count, self.accused, self.held = 0, "", self.bonds()
        for i in range(len(KEEPERS)):
            self.join(i, 2 * ETHER)

    def stake(self, keeper: str) -> tuple[int, ...]:
        return tuple(self.env.call("Bonds", "stake", self.env.actor(keeper)).value)

    def send(self, name: str, function: str, *args: object, **options: Any) -> bool:
        """Send a transaction, and check that no bond shrinks without a cause for that bond."""
        if not super().send(name, function, *args, **options):
            return False
        before, self.held = self.held, self.bonds()
        for keeper, amount in before.items():
            lost = amount - self.held[keeper]
            if lost <= 0:
                continue
            if function == "penalise":  # seal, proof, task, keeper, amount: what was sealed
                assert args[3] == self.env.actor(keeper)
                assert lost <= cast(int, args[4])
            elif function == "withdraw":
                assert args[0] == self.env.actor(keeper)
            else:
                assert function == "slash_conflict"
                assert keeper == self.accused
        return True

    def bonds(self) -> dict[str, int]:
        return {keeper: self.stake(keeper)[0] for keeper in KEEPERS}

    @rule(pick=st.integers(0, 10**6))
    def a_block_is_reorganised(self, pick: int) -> None:
        before = dict(self.served)
        if self.bag:
            with self.env.anchor():
                self.bag[pick % len(self.bag)]()
        self.served, self.held = before, self.bonds()

    @rule(i=KEEPER, value=st.integers(0, 3 * ETHER))
    def join(self, i: int, value: int) -> None:
        admin = self.env.actor(f"admin {i}")
        self.send("Bonds", "join", admin, b"p", sender=KEEPERS[i], value=value)

    @rule(i=KEEPER, value=st.integers(1, ETHER))
    def post(self, i: int, value: int) -> None:
        self.send("Bonds", "post", self.env.actor(KEEPERS[i]), sender="reporter", value=value)

    @rule(i=KEEPER, function_name=st.sampled_from(["leave", "unjail"]))
    def admin(self, i: int, function_name: str) -> None:
        self.send("Bonds", function_name, self.env.actor(KEEPERS[i]), sender=f"admin {i}")

    @rule(i=KEEPER, by=st.sampled_from(["admin 0", "admin 1", "admin 2", "keeper 0", "deployer"]))
    def withdraw(self, i: int, by: str) -> None:
        before = self.stake(KEEPERS[i])
        payee = self.env.actor("payee")
        succeeded = self.send("Bonds", "withdraw", self.env.actor(KEEPERS[i]), payee, sender=by)
        assert not succeeded or (by == f"admin {i}" and before[1] == 0)

    @rule(days=st.sampled_from([1, 7, 14]))
    def days_pass(self, days: int) -> None:
        self.env.mine(1, days * 86_400)

    @rule(i=KEEPER, amount=st.integers(0, 2 * ETHER), now=NOW)
    def lock(self, i: int, amount: int, now: bool) -> None:
        env = self.env
        self.count += 1
        fields = award_fields(
            env,
            task=keccak(b"lock %d" % self.count),
            ranks=(env.actor(KEEPERS[i]),),
            lock=amount,
        )
        leaf = leaves.AWARD_WITH_PRICE_LEAF.leaf(*self.place("Awards"), **fields)
        rest = {"place": env.chain, "awards": env.at["Awards"], "award": award_tuple(fields)}
        self.decide("Bonds", "lock", leaf, rest, now)

    @rule(pick=st.integers(1, 30))
    def unlock(self, pick: int) -> None:
        self.send("Bonds", "unlock", keccak(b"lock %d" % pick))

    @rule(i=KEEPER, task=st.integers(0, 5), amount=st.integers(0, 2 * ETHER), now=NOW)
    def penalty(self, i: int, task: int, amount: int, now: bool) -> None:
        env = self.env
        self.count += 1
        fields: dict[str, Any] = {
            "task": keccak(b"lock %d" % task),
            "keeper": env.actor(KEEPERS[i]),
            "amount": amount,
            "beneficiary": env.actor("reporter"),
            "nonce": self.count,
            "expiry": env.now + 500,
        }
        leaf = leaves.PENALTY_LEAF.leaf(*self.place("Bonds"), **fields)
        self.decide("Bonds", "penalise", leaf, fields, now)
        if not task:
            self.claim()

    @rule(
        i=KEEPER,
        other=st.none() | KEEPER,
        kinds=st.tuples(st.integers(1, 3), st.integers(1, 3)),
        digests=st.tuples(st.integers(0, 1), st.integers(0, 1)),
    )
    def evidence(
        self, i: int, other: int | None, kinds: tuple[int, int], digests: tuple[int, int]
    ) -> None:
        j = i if other is None else other
        votes = []
        for who, kind, digest in zip((i, j), kinds, digests, strict=True):
            word = bytes(32) if kind == 2 else keccak(b"%d" % digest)
            signed = vote_digest(1, CONFIG, kind, 7, word)
            votes.append((kind, word, compact(ContractEnv.key(KEEPERS[who]), signed)))
        before, self.accused = self.stake(KEEPERS[i]), KEEPERS[i] if i == j else ""
        succeeded = self.send("Bonds", "slash_conflict", 1, CONFIG, 7, *votes, sender="reporter")
        zf = sorted(kinds) == [2, 3]
        two = 2 not in kinds and digests[0] != digests[1]
        should = i == j and (zf or two) and before[4] in (1, 2, 3)
        assert succeeded == should

    @rule()
    def claim(self) -> None:
        for who in ("reporter", *KEEPERS):
            self.send("Bonds", "claim", self.env.actor("payee"), sender=who)

    @rule()
    def sweep(self) -> None:
        self.send("Bonds", "sweep")

    def check(self) -> None:
        """Locks stay within bonds, and the contract's balance equals its liabilities."""
        env = self.env
        stakes = [self.stake(keeper) for keeper in KEEPERS]
        assert all(locked <= amount for amount, locked, *_ in stakes)
        owed = sum(amount for amount, *_ in stakes) + env.call("Bonds", "insurance").value
        for name in ("reporter", *KEEPERS):
            owed += env.call("Bonds", "claimable", env.actor(name)).value
        assert env.balance(env.at["Bonds"]) == owed


_SETTINGS = settings(
    stateful_step_count=70,
    deadline=None,
    derandomize=True,
    suppress_health_check=list(HealthCheck),
)


OVER = ("activate", "brought too late")
"""The committee changed, and decisions of the old one came after its key had expired."""


def run(machine: type[Chain], *functions: str, phases: Sequence[Phase] = tuple(Phase)) -> None:
    """Run a machine, and check that each of the given functions succeeded at least once."""
    machine.env = hostile_env()
    successes.clear()
    # A search that missed a function is repeated with more examples.
    for examples in (16, 64, 160):
        search = settings(_SETTINGS, phases=phases, max_examples=examples)
        run_state_machine_as_test(machine, settings=search)
        if all(successes[name] for name in functions):
            break
    assert not [name for name in functions if not successes[name]]


@pytest.mark.slow
def test_the_vault_owes_what_it_holds() -> None:
    run(VaultChain, "deposit", "release", "transfer", "finish", "stop", "exit", *OVER)


@pytest.mark.slow
def test_the_venue_sums_to_zero_and_tasks_are_done_once() -> None:
    run(VenueChain, "apply_credit", "order", "traded", "execute", *OVER)


@pytest.mark.slow
def test_locks_stay_within_the_bond_and_slashing_needs_evidence() -> None:
    run(BondChain, "join", "lock", "penalise", "slash_conflict", "claim", *OVER)


class Thief(BondChain):
    """A machine that slashes a bond without recording an accusation."""

    @rule()
    def take(self) -> None:
        signed = [vote_digest(1, CONFIG, 1, 9, keccak(b"%d" % i)) for i in range(2)]
        votes = [
            (1, keccak(b"%d" % i), compact(ContractEnv.key(KEEPERS[0]), digest))
            for i, digest in enumerate(signed)
        ]
        self.accused = ""
        self.send("Bonds", "slash_conflict", 1, CONFIG, 9, *votes, sender="reporter")


def test_control_a_bond_that_shrinks_is_noticed() -> None:
    with pytest.raises(AssertionError):
        run(Thief, phases=[Phase.generate])
