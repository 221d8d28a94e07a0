"""One member's view of many distinct accounts: the real rules, policy and bidder on model chains.

Every trader has dollars on one chain and a position in ETH or BTC on the other, and the answered
request and expired credit with which it opened that position. A third have a second position on
the first chain, and a fifth also hold ether. Three in ten are liquidated by a fall of 12 %.
"""

import random
import time
from contextlib import suppress
from typing import Any

from keeper.chain.index.table import FOLDING, IndexedLog
from keeper.common.hashing import type_hash
from keeper.common.units import PPM, ChainId
from keeper.contracts.records.positions import pool_account
from keeper.network.epoch.member import rules
from keeper.network.runners.auction.bidder import Bidder, DesiredBid
from keeper.network.runners.auction.market_view import market_view
from keeper.settings.network import NetworkSpec
from keeper.snapshot.breaker_levels import GRADED_TOPIC
from keeper.snapshot.competition.bids import MAX_BIDS
from keeper.snapshot.decisions import Decision
from keeper.snapshot.derive import derive
from keeper.snapshot.types import MissingInputs
from policies import api
from policies.liquidation import Liquidation
from tests.support.models import clearing as model
from tests.support.models.clearing import BTC, E8, ETH, USD, WETH, A, B, fields, trader

GAS = tuple(api.Gas(chain, 10**7, 2_000 * E8) for chain in (A, B))
BOND = 10**23
MAINTENANCE = 0.055
"""About the share of a position's value that an account must keep."""
HAS_OLDER_DEFAULT = getattr(model.ClearingEnv, "rule_set", None) == 2
"""The test support of the first baseline runs its newest rules only on request."""
BASELINE_OPTIONS: dict[str, Any] = {"rule_set": 3} if HAS_OLDER_DEFAULT else {}


class _Chain(model.ModelChain):
    """A chain with one block a second, which applies a block's logs together, as the index does."""

    def __init__(self, chain: ChainId, network: NetworkSpec) -> None:
        super().__init__(chain, network, a_second=1, table=FOLDING)
        self.logs: list[IndexedLog] = []

    def log(
        self, name: str, signature: str, topics: list[bytes], types: list[str], *data: Any
    ) -> None:
        self.emit(model.address(self.id, name), (type_hash(signature), *topics), *data)

    def emit(self, address: bytes, topics: tuple[bytes, ...], *data: bytes | int) -> None:
        words = (
            word.rjust(32, b"\0") if isinstance(word, bytes) else word.to_bytes(32, signed=True)
            for word in data
        )
        self.logs.append(IndexedLog(address, topics, b"".join(words), self.number + 1))

    def mine(self) -> None:
        self.table, self.logs = self.table.apply(self.logs), []
        super().mine()
        self.heads.pop(self.number - 2, None)


class Crowd(model.ClearingEnv):
    """Four members with many traders. Every decision is executed as soon as it may be.

    `derive_s` and `policy_view_s` are the CPU time of the last derivation and the last input of the
    policy.
    """

    def __init__(self, traders: int) -> None:
        super().__init__(rules=rules(), **BASELINE_OPTIONS)
        self._chains = {chain: _Chain(chain, self.network) for chain in (A, B)}
        self.chains = dict(self._chains)
        self._random, self._funding, self._waiting = random.Random(1), 0, list[Decision]()
        self.liquidations = 0
        self.derive_s = self.policy_view_s = 0.0
        self._bidders = [
            Bidder(model.NETWORK_ID, 1, self.setting.config, member, self.parameters)
            for member in self.addresses
        ]
        for member in self.addresses:
            self.bond(member, BOND)
        for chain in (A, B):
            self.deposit(pool_account(self.network, chain), A, 10**5 * USD * traders)
        self.deposit(model.INSURANCE, A, 10**4 * USD * traders)
        for number in range(traders):
            self._open(trader(number))
        self.move_funding()
        self._mine()

    def _open(self, account: bytes) -> None:
        draw = self._random
        deposit, is_risky = draw.randrange(2_000 * USD, 20_000 * USD), draw.random() < 0.3
        fall = draw.uniform(0.08, 0.11) if is_risky else draw.uniform(0.25, 0.6)
        value = int(deposit / (fall + MAINTENANCE * (1 - fall)))
        value *= -1 if not is_risky and draw.random() < 0.35 else 1
        self.deposit(account, A, deposit)
        self._hold(account, B, draw.choice((ETH, BTC)), value)
        if draw.random() < 1 / 3:
            self._hold(account, A, draw.choice((ETH, BTC)), int(value * draw.uniform(-0.1, 0.1)))
        if draw.random() < 1 / 5:
            self.deposit(account, B, deposit * 10**7, WETH)
        self.request_credit(account, deposit)
        self.chains[B].log(
            "Perps", "CreditSet(bytes32,uint256,uint64,uint64)", [account], [], deposit, 1, 1
        )

    def _hold(self, account: bytes, chain: ChainId, market: bytes, value: int) -> None:
        size = value * 100 * E8 // self.prices[market]
        self.chains[chain].set_position(account, market, size, -value)

    def move_funding(self) -> None:
        """Move the funding index of each market, as every trade and liquidation does."""
        self._funding += 1_000
        for chain in self.chains.values():
            for market in (ETH, BTC):
                chain.log("Perps", "Funding(bytes32,int256)", [market], [], self._funding)

    def move_prices(self, ppm: int) -> None:
        """Move every price except the dollar's."""
        for market in (ETH, BTC, WETH):
            self.prices[market] += self.prices[market] * ppm // PPM

    def _mine(self) -> None:
        for chain in self.chains.values():
            chain.mine()

    def step(self) -> None:
        """Let a second pass, derive a view, bid in it, and execute its decisions."""
        self._mine()
        self.number += 1
        self.tick = 2 * (self.chains[B].timestamp - model.GENESIS_MS // 1000)
        observed, began = self.observed(self.tick), time.process_time()
        result = derive(
            self.setting, self, self.snapshot, self.number, self.tick, observed, self.bodies
        )
        assert not isinstance(result, MissingInputs)
        self.snapshot, _ = result  # the time includes releasing the parent
        self.derive_s = time.process_time() - began
        assert not self.snapshot.failures, self.snapshot.failures
        self.reveals = {member: set() for member in range(self.members)}
        self.commitments = {
            at: seen for at, seen in self.commitments.items() if at[0] > self.number - 4
        }
        for chain, block in self.snapshot.cut.items():
            self.chains[chain].table = self.chains[chain].table.prune(block.number - 1)
        self._bid()
        self._deliver()

    def _bid(self) -> None:
        """Bid for all members. They run the same policy, so it is called once."""
        state, wanted = self.competition, []
        if state.tasks and state.collecting:
            began = time.process_time()
            view = market_view(
                self.setting, self.snapshot, GAS, {}, tasks=state.tasks, bond_free=BOND
            )
            self.policy_view_s = time.process_time() - began
            acts, _ = Liquidation().decide(view, b"")
            tasks = {task.target.subject: task for task in state.tasks}
            wanted = [  # the revisions' policies expect different gas, but their bids must be equal
                DesiredBid(act.task, task.bonus // 2, task.value, task.bonus)
                for act in acts
                if isinstance(act, api.Act) and (task := tasks.get(act.task))
            ]
            del wanted[2 * MAX_BIDS :]  # among more, the revisions' bidders choose differently
        for bidder in self._bidders:
            bodies, _ = bidder.follow(self.number, state)
            for vector in bidder.vectors.values():
                if bodies and vector.encode() in bodies:
                    self.reveal(vector)
            salt = self._random.randbytes(32)
            if wanted and (
                commit := bidder.commit(state.collecting, wanted, BOND, salt, lambda _: bytes(64))
            ):
                seen = {(member, commit.commitment) for member in range(self.members)}
                self.commitments[commit.view, commit.bidder] = seen

    def _deliver(self) -> None:
        decisions, before = [*self._waiting, *self.snapshot.decisions], self.liquidations
        self._waiting = []
        for decision in decisions:
            self.sealed, chain = [decision], self._chains[decision.chain]
            with suppress(model.Refused):
                if decision.kind == "Award" and chain.timestamp < fields(decision)[7]:
                    self._waiting.append(decision)  # the winner's turn has not begun
                elif decision.kind == "Award":
                    self.execute(decision, fields(decision)[6][0])
                    self.liquidations += 1
                elif decision.kind == "BreakerChange":
                    scope, action, *level = fields(decision)
                    chain.emit(
                        decision.contract, (GRADED_TOPIC, scope, action.to_bytes(32)), *level
                    )
                    chain.use("Breaker", decision.leaf)
                elif decision.kind != "Heartbeat":
                    self.bring(decision)
        if self.liquidations > before:
            self.move_funding()
