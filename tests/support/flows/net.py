"""Chains with the committed escrow and intents contracts, and the real rules deciding over them.

    net.send(0, "Escrow", "prepare", …, sender="alice") ─▶ logs ─▶ table of the block being made
    net.mine() ─▶ one block a chain; the last `LAG` of them are not final
    net.view() ─▶ observations of four members ─▶ derive(rules) ─▶ decisions under one seal
    net.bring(decision) ─▶ the contract call that the relayer makes

Nothing is modelled: contracts run as bytecode, decisions come out of the snapshot's derivation.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from keeper.chain.index.observation import NextKey, ObservationBody, SeenHead, SeenPrice
from keeper.chain.index.table import FOLDING, IndexedLog, Table
from keeper.common.abi import word
from keeper.common.crypto.merkle import merkle_proof, merkle_root
from keeper.common.hashing import keccak
from keeper.common.units import ChainId, symbol
from keeper.contracts.calls import BY_VOTES, decision_call, decision_call_by_votes
from keeper.contracts.leaves import header_leaf
from keeper.contracts.port import Call
from keeper.contracts.records.positions import pool_account
from keeper.contracts.records.vault import BALANCE_TOPIC
from keeper.contracts.releases import CURRENT_VERSION
from keeper.margin.breaker import BreakerLevel, RestrictedAction, chain_scope
from keeper.settings.network import GENERATION_2, ChainSpec, Feed, NetworkSpec, Token
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.snapshot.breaker_levels import GRADED_TOPIC
from keeper.snapshot.decisions import AttachedObservation, CutBlock, Decision, DecisionRule
from keeper.snapshot.derive import derive, genesis
from keeper.snapshot.settlement.attest import AttestationRule
from keeper.snapshot.settlement.flow import FlowRule
from keeper.snapshot.state import SnapshotState
from keeper.snapshot.types import EpochSetting, MissingInputs, Snapshot
from tests.support.contracts import (
    E8,
    EPOCH,
    ETH_USD,
    NETWORK,
    ContractEnv,
    Receipt,
    Reverted,
    close,
    deploy_perps,
    fill,
    make_seal,
    new_env,
    republish_prices,
    trade,
    voted,
)

LAG = 2
"""Blocks at the head that are not final."""
ESCAPE = 1_000_000
START_BALANCE = 1_000
FIRST = 41_001
BREAKER = b"\x0c" * 20
"""Only its records count here."""
DAY_S = 86_400
TICKS_A_DAY = DAY_S * 2
ACTORS = ("alice", "bob", "carol", "dave")


@dataclass(frozen=True)
class Block:
    """One block of a chain and the table after it."""

    number: int
    hash: bytes
    table: Table
    timestamp: int


def small_env(chain: int, grace: int = 100, *, pads: bool = True) -> ContractEnv:
    """Deploy what settlement needs on one chain; every actor has tokens that both may pull."""
    env = new_env(chain)
    for _ in range(chain - FIRST if pads else 0):  # addresses differ between chains
        env.deploy("DevToken", "Padding", "PAD", 6, alias="Padding")
    env.deploy("Committee", NETWORK, 10, grace)
    group = int.from_bytes(env.group.public_key.format()[1:], "big")
    members = [env.actor(f"operator {i}") for i in range(4)]
    genesis_args = (EPOCH, group, keccak(b"config"), members)
    env.call("Committee", "genesis", *genesis_args, sender="deployer")
    env.deploy("Snapshots", env.at["Committee"])
    env.deploy("DevToken", "Dollar", "USDC", 6)
    env.deploy("Escrow", env.at["Snapshots"], ESCAPE)
    env.deploy("Awards", env.at["Snapshots"])
    deploy_perps(env)
    env.deploy("House", env.at["Snapshots"])
    # The settler also accepts a token that the descriptor lacks, as earlier versions do.
    env.deploy("DevToken", "Padding", "PAD", 6, alias="Padding")
    listed = [(env.at[token], 1) for token in ("DevToken", "Padding")]
    env.deploy("Intents", env.at["Snapshots"], 7 * DAY_S, listed)
    for actor in ACTORS:
        env.call("DevToken", "mint", env.actor(actor), START_BALANCE)
        for spender in ("Escrow", "Intents"):
            env.call("DevToken", "approve", env.at[spender], 2**200, sender=actor)
    return env


@dataclass
class Net:
    """See the module. Chains are named by their place in `envs`."""

    envs: Sequence[ContractEnv]
    rules: tuple[DecisionRule, ...] = (FlowRule(), AttestationRule())
    is_last: Callable[[SnapshotState], bool] = lambda _state: False
    epoch: int = EPOCH
    named: NextKey | None = None
    """The next committee's key, as every member's observation reports it."""
    halted: frozenset[int] = frozenset()
    """Chains that stand still, clock and all."""
    parameters: Parameters = field(init=False)
    prices: dict[bytes, int] = field(default_factory=lambda: {ETH_USD: 2_000 * E8})
    tables: list[Table] = field(default_factory=list)
    blocks: list[list[Block]] = field(default_factory=list)
    tick: int = 0
    number: int = 0
    sealed: dict[bytes, tuple[Any, tuple[bytes, ...]]] = field(default_factory=dict)
    decided: list[Decision] = field(default_factory=list)

    def __post_init__(self) -> None:
        names = ("Committee", "DevToken", "Escrow", "House", "Intents", "Perps", "Snapshots")
        specs = []
        for env in self.envs:
            contracts = tuple((n, env.at[n]) for n in names if n != "DevToken")
            token = Token(symbol("USDC"), env.at["DevToken"], 6)
            feeds = (Feed(ETH_USD, env.at["ETH feed"]), Feed(token.asset, bytes(20)))
            specs.append(
                ChainSpec(
                    ChainId(env.chain),
                    contracts,
                    (token,),
                    feeds,
                    folds=True,
                    version=CURRENT_VERSION,
                )
            )
        self.start_ms = self.envs[0].now * 1000
        self.parameters = Parameters.devnet([spec.id for spec in specs])
        rules = self.parameters.encode()
        self.spec = NetworkSpec(
            NETWORK,
            self.start_ms,
            500,
            specs[0].id,
            tuple(specs),
            rules,
            generation=GENERATION_2,
            rule_set=RULE_SET,
        )
        self.members = tuple(bytes([100 + i]) * 20 for i in range(4))
        self.snapshot: Snapshot = genesis(self.setting)
        self.tables = [FOLDING for _ in self.envs]
        self.blocks = [[] for _ in self.envs]
        self.mine(LAG + 1)

    @property
    def setting(self) -> EpochSetting:
        return EpochSetting(
            network=self.spec,
            parameters=self.parameters,
            digest=keccak(b"digest"),
            epoch=self.epoch,
            config=keccak(b"config"),
            members=self.members,
            faults=1,
            quorum=3,
            rules=self.rules,
            is_last=self.is_last,
        )

    # --- chains

    def send(self, at: int, name: str, function: str, *args: object, sender: str) -> Receipt:
        """Send a transaction; its logs appear in the next mined block."""
        receipt = self.envs[at].call(name, function, *args, sender=sender)
        self._take(at, receipt)
        return receipt

    def count_units_as_dollars(self) -> None:
        """Price the token's smallest unit at a dollar, so that an order of 100 is no dust.

        The first settlement asset always counts as 1, so another token takes that place.
        """
        clearing = replace(self.parameters.clearing, settlement_assets=(symbol("USDT"),))
        self.parameters = replace(self.parameters, clearing=clearing)
        self.prices[symbol("USDC")] = 10**6 * E8

    def fund_pools(self, amount: int = 10**13) -> None:
        """Show keepers a vault in which each pool has funds, so that gains and openings count."""
        self.prices[symbol("USDC")], vault, chains = E8, b"v" * 20, []
        for at, chain in enumerate(self.spec.chains):
            chains.append(replace(chain, contracts=(*chain.contracts, ("Vault", vault))))
            topics = BALANCE_TOPIC, pool_account(self.spec, chain.id), word(chain.tokens[0].address)
            self.tables[at] = self.tables[at].apply(
                [IndexedLog(vault, topics, amount.to_bytes(32))]
            )
        self.spec = replace(self.spec, chains=tuple(chains))

    def trade(self, at: int, actor: str, size: int) -> None:
        """Open or grow an actor's position at the price that stands."""
        trade(self.envs[at], actor, size, call=partial(self.send, at))

    def close(self, at: int, actor: str, size: int) -> None:
        """Close so much of an actor's position at the price that stands."""
        close(self.envs[at], actor, size, call=partial(self.send, at))

    def fill(self, at: int, actor: str) -> None:
        """Carry out the order that a flow has placed, at the price that stands."""
        send = partial(self.send, at)
        republish_prices(self.envs[at], send)
        fill(self.envs[at], actor, send)

    def _take(self, at: int, receipt: Receipt) -> None:
        block = self.envs[at].block
        self.tables[at] = self.tables[at].apply(IndexedLog(*row, block) for row in receipt.logs)

    def mine(self, blocks: int = 1, seconds: int | None = None) -> None:
        """Let time pass: a second a block, or so many seconds; no more blocks than matter."""
        going = [(at, env) for at, env in enumerate(self.envs) if at not in self.halted]
        for at, env in going:
            for _ in range(min(blocks, LAG + 1)):
                salt = keccak(env.block.to_bytes(8, "big") + self.tables[at].root)
                self.blocks[at].append(Block(env.block, salt, self.tables[at], env.now))
                env.mine()
        spent = blocks if seconds is None else seconds
        for _, env in going:
            env.mine(0, max(0, spent - min(blocks, LAG + 1)))
        self.tick += 2 * spent

    def curse(self, at: int, level: BreakerLevel = BreakerLevel.CURSED) -> None:
        """Let a chain's breaker show that it broke its own finality, or that this is lifted."""
        chains = list(self.spec.chains)
        contracts = dict(chains[at].contracts) | {"Breaker": BREAKER}
        chains[at] = replace(chains[at], contracts=tuple(sorted(contracts.items())))
        self.spec = replace(self.spec, chains=tuple(chains))
        scope, action = chain_scope(chains[at].id), int(RestrictedAction.SIGN).to_bytes(32, "big")
        data = b"".join(number.to_bytes(32, "big") for number in (int(level), 1, 0))
        self.tables[at] = self.tables[at].apply(
            [IndexedLog(BREAKER, (GRADED_TOPIC, scope, action), data)]
        )
        self.mine(LAG + 1)

    def day(self) -> None:
        """Let a day pass on every chain, with some blocks in it that make all before final."""
        self.mine(LAG + 1, DAY_S)
        self.mine(LAG + 1)

    @contextmanager
    def fork(self, at: int) -> Iterator[None]:
        """Play on a branch of one chain that is reorganised away afterwards."""
        table, height = self.tables[at], len(self.blocks[at])
        with self.envs[at].anchor():
            yield
        assert len(self.blocks[at]) - height <= LAG, "that was final"
        del self.blocks[at][height:]
        self.tables[at] = table

    # --- agreement

    def at(self, ref: CutBlock) -> Table | None:
        """Return the table at a block that members name, pruned as far as is allowed."""
        before = self.snapshot.cut.get(ref.chain)
        for chain, blocks in zip(self.spec.chains, self.blocks, strict=True):
            for block in reversed(blocks):
                if chain.id == ref.chain and block.hash == ref.hash:
                    return block.table.prune(-1 if before is None else before.number)
        return None

    def view(self) -> tuple[Decision, ...]:
        """Decide one view on the final blocks, and seal it."""
        heads = []
        for chain, blocks in zip(self.spec.chains, self.blocks, strict=True):
            final = blocks[-1 - LAG]
            heads.append(
                SeenHead(chain.id, final.number, final.hash, final.table.root, final.timestamp)
            )
        self.tick += 1
        self.number += 1
        now = (self.start_ms + self.tick * self.spec.tick_ms) // 1000
        prices = tuple(SeenPrice(market, at, now) for market, at in sorted(self.prices.items()))
        body = ObservationBody(self.tick, tuple(heads), prices, next_key=self.named)
        observed = [AttachedObservation(i, member, body) for i, member in enumerate(self.members)]
        result = derive(self.setting, self, self.snapshot, self.number, self.tick, observed, {})
        assert not isinstance(result, MissingInputs)
        self.snapshot, _ = result
        top = header_leaf(NETWORK, self.epoch, self.number, self.snapshot.header.hash())
        leaves = (top, *(decision.leaf for decision in self.snapshot.decisions))
        seal = make_seal(self.envs[0].group, self.epoch, self.number, merkle_root(leaves))
        for place, decision in enumerate(self.snapshot.decisions, start=1):
            self.sealed[decision.leaf] = (seal, merkle_proof(leaves, place))
        self.decided += self.snapshot.decisions
        return self.snapshot.decisions

    def settle_down(self, views: int = 3) -> None:
        """Mine blocks and decide views, without relaying any decision."""
        for _ in range(views):
            self.mine()
            self.view()

    def bring(self, decision: Decision) -> None:
        """Submit a decision as the relayer does; raises `Reverted` if its contract refuses."""
        seal, proof = self.sealed[decision.leaf]
        if decision.kind in BY_VOTES:
            epoch, view, root, *_ = seal
            certificate = voted(root, epoch=epoch, view=view)
            self.do(decision_call_by_votes(decision, (*certificate[0], certificate[1]), proof))
        else:
            self.do(decision_call(decision, seal, proof))

    def do(self, call: Call, actor: str = "anyone") -> list[IndexedLog]:
        """Send a call and return its logs; raises `Reverted` if it reverts."""
        at = [chain.id for chain in self.spec.chains].index(call.chain)
        env = self.envs[at]
        _, emitted = env.send(call.to, call.data, env.actor(actor))
        logs = [IndexedLog(*log, env.block) for log in emitted]
        self.tables[at] = self.tables[at].apply(logs)
        return logs

    def records(self) -> dict[ChainId, Table]:
        """Return the newest table of every chain, final or not."""
        return {
            ChainId(env.chain): table for env, table in zip(self.envs, self.tables, strict=True)
        }

    def outstanding(self) -> tuple[Decision, ...]:
        """Return the sealed decisions that were not yet observed on their chains."""
        return self.snapshot.state.outstanding

    # --- tokens

    def held(self, at: int, actor: str) -> int:
        env = self.envs[at]
        return int(env.call("DevToken", "balanceOf", env.actor(actor)).value)

    def in_contract(self, at: int, name: str) -> int:
        env = self.envs[at]
        return int(env.call("DevToken", "balanceOf", env.at[name]).value)

    def conserved(self) -> bool:
        """Return whether every chain has exactly the tokens that were minted."""
        return all(
            sum(self.held(at, actor) for actor in ACTORS)
            + self.in_contract(at, "Escrow")
            + self.in_contract(at, "Intents")
            == START_BALANCE * len(ACTORS)
            for at in range(len(self.envs))
        )


@contextmanager
def tolerate(reason: str) -> Iterator[None]:
    """Let the block revert with this reason, and no other."""
    try:
        yield
    except Reverted as error:
        if str(error) != reason:
            raise


@contextmanager
def rolled_back(envs: Sequence[ContractEnv]) -> Iterator[None]:
    """Undo everything on all chains at the end."""
    with ExitStack() as stack:
        for env in envs:
            stack.enter_context(env.anchor())
        yield
