"""The campaign's EVM chains: the contracts as bytecode on revm, and their delayed finality."""

import json
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from fractions import Fraction
from functools import cache
from pathlib import Path
from typing import Any

from eth_abi.abi import encode

from keeper.chain.index.table import FOLDING, IndexedLog, Table
from keeper.common.hashing import keccak
from keeper.common.units import ChainId, symbol
from keeper.contracts import abi_type
from keeper.contracts.quotes import QUOTE_S
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.intents import REBATED_TOPIC
from keeper.contracts.releases import CURRENT_VERSION
from keeper.settings.network import ChainSpec, Feed, Token
from keeper.snapshot.decisions import CutBlock
from keeper.snapshot.reports.events import REPORTED_TOPICS, RecentEvents
from keeper.transactions.calls import contract_address
from tests.support.campaign.committee import SoloCommittee
from tests.support.chains.revm_chain import Swift
from tests.support.contracts import (
    BREAKER_STEPS,
    BTC_USD,
    E8,
    ETH_USD,
    ETHER,
    NETWORK,
    USD,
    ZERO,
    account_id,
)
from tests.support.releases.released_contracts import COMMITS

START, HOUR = 1_700_000_000, 3_600
CAP = 20_000 * USD
"""The hourly limit of what a seal alone may move in one contract."""
EXIT_S, BIG_S, PUBLIC_S = 72 * HOUR, 2 * HOUR, HOUR
ESCAPE_S = 168 * HOUR
FEE_PPM, BONUS_PPM = 500, 25_000
USDC, WETH = symbol("USDC"), symbol("WETH")
FEEDS = {ETH_USD: ("ETH feed", 2_000 * E8), BTC_USD: ("BTC feed", 40_000 * E8)}
"""The alias and the first price of each market's feed."""


@cache
def _artifact_at(commit: str, name: str) -> Any:
    command = ["git", "show", f"{commit}:keeper/contracts/artifacts/{name}.json"]
    return json.loads(subprocess.check_output(command, cwd=Path(__file__).parent))


@dataclass
class ReleaseChain(Swift):
    """A chain that deploys the contracts of a commit, or of the working tree if none is given."""

    commit: str = ""

    def deploy(self, name: str, *args: object, alias: str | None = None) -> bytes:
        if not self.commit:
            return super().deploy(name, *args, alias=alias)
        old = _artifact_at(self.commit, name)
        inputs = (row["inputs"] for row in old["abi"] if row["type"] == "constructor")
        data = encode([abi_type(parameter) for parameter in next(inputs, [])], args)
        code = bytes.fromhex(old["bytecode"][2:])
        return self._deploy(alias or name, code + data, tuple(old["abi"]))

    def bind(self, name: str, other: str) -> None:
        """Bind one contract to another, if this release of it has such a binding."""
        if any(entry.get("name") == "bind" for entry in self.abis.get(name, ())):
            self.call(name, "bind", self.at[other], sender="deployer")


@dataclass(frozen=True)
class Terms:
    """The arguments of a chain's vault and venue. `markets` has keys of `FEEDS`."""

    hourly_limit: int = CAP
    markets: tuple[bytes, ...] = (ETH_USD,)
    feed_age_s: int = HOUR
    threshold_ppm: int = 5_000
    skew_scale: int = 10**14
    fill_fee: int = 0
    order_delay_s: int = 0
    version: int = CURRENT_VERSION
    """The contracts' version, from 4 on. Older ones are named by their commit."""
    initial_ppm: tuple[int, ...] = (50_000,) * len(FEEDS)
    """The venue's initial ratio in each of `markets`."""
    lists_weth: bool = False


SMALL_TERMS = Terms()
QUOTED_TERMS = Terms(order_delay_s=QUOTE_S)


def deploy(
    chain: int, commit: str, markets: tuple[bytes, ...], terms: Terms = SMALL_TERMS
) -> tuple[Swift, ChainSpec]:
    """Return a chain with every contract that holds or moves money; chain 1 is the hub."""
    released = commit or ("" if terms.version == CURRENT_VERSION else COMMITS[terms.version])
    env, hub = ReleaseChain(id=chain, time=START, commit=released), chain == 1
    for _ in range(2 * chain):  # addresses differ between chains; the hub has one more contract
        env.deploy("DevToken", "Padding", "PAD", 6, alias="Padding")
    env.deploy("Committee", NETWORK, 2 * HOUR, 168 * HOUR)
    SoloCommittee().found(env)
    snapshots = env.deploy("Snapshots", env.at["Committee"])
    deployer = env.actor("deployer")
    env.deploy("Breaker", snapshots, deployer, *([60] if released else []), *BREAKER_STEPS)
    bonds = ZERO
    if hub:
        day = 24 * HOUR
        bonds = env.deploy("Bonds", snapshots, deployer, 10**18, 14 * day, day, 7 * day, 10**5)
    awards = env.deploy("Awards", snapshots, *([bonds] if released else []))
    env.deploy("Escrow", snapshots, ESCAPE_S)
    feed_of = {
        one: env.deploy("DevFeed", *FEEDS[one], alias=FEEDS[one][0]) for one in terms.markets
    }
    receivers = [account_id(bytes(19) + bytes([at])) for at in range(4)]
    later: list[object] = [] if commit or terms.version < 5 else [terms.order_delay_s]
    if not commit and terms.version >= 6:
        later.append(env.deploy("Rounds"))
    house = account_id(contract_address(deployer, env.nonce(deployer)))
    rates = (30_000, FEE_PPM, BONUS_PPM, 10_000, terms.skew_scale, terms.threshold_ppm, 500_000)
    traded = [
        (one, feed, terms.feed_age_s, 8, initial_ppm, *rates)
        for (one, feed), initial_ppm in zip(feed_of.items(), terms.initial_ppm, strict=False)
    ]
    place = (snapshots, awards, env.at["Escrow"], house, receivers)
    env.deploy(
        "Perps",
        *place,
        PUBLIC_S,
        ZERO,
        terms.fill_fee,
        traded,
        *later,
    )
    env.deploy("House", snapshots)
    token = env.deploy("DevToken", "Dollar", "USDC", 6)
    env.deploy("Intents", snapshots, ESCAPE_S, *([] if commit else [[(token, USD)]]))
    delays, limits = (BIG_S, EXIT_S, 14 * 24 * HOUR), [(token, terms.hourly_limit)]
    tokens = [Token(USDC, token, 6)]
    if terms.lists_weth:
        tokens.append(Token(WETH, env.deploy("DevToken", "Ether", "WETH", 18, alias="WETH"), 18))
        limits.append((env.at["WETH"], terms.hourly_limit * ETHER // (2_000 * USD)))
    env.deploy("Vault", snapshots, *delays, limits, [env.at["Perps"]], *([] if commit else [ZERO]))
    for name in ("Vault", "Perps"):
        env.bind(name, "Breaker")
    for name in ("Escrow", "Intents"):
        env.bind(name, "Vault")
    env.bind("Bonds", "Awards")
    env.bind("Awards", "Perps")
    names = ["Committee", "Snapshots", "Breaker", "Awards", "Escrow", "Intents", "House", "Perps"]
    if not commit:
        env.deploy("Standby", snapshots, [(token, USD)])
        names.append("Standby")
    contracts = sorted((name, env.at[name]) for name in [*names, "Vault"] + ["Bonds"] * hub)
    feeds = tuple(Feed(one, feed_of.get(one, feed_of[ETH_USD])) for one in sorted(markets))
    version = 0 if commit else terms.version
    return env, ChainSpec(
        ChainId(chain), tuple(contracts), tuple(tokens), feeds, folds=True, version=version
    )


@dataclass
class Chain:
    """A chain as keepers follow it: they see a block when it is final."""

    env: Swift
    spec: ChainSpec
    block_s: Fraction
    final_s: int
    table: Table = FOLDING
    blocks: list[tuple[CutBlock, Table]] = field(default_factory=list)
    halted_until: int = 0
    halts: list[range] = field(default_factory=list)
    """The seconds of each halt that has ended."""
    out: list[tuple[int, int]] = field(default_factory=list)
    """(time, amount) that a seal released from the vault at once; deposits are negative."""
    revoked: set[int] = field(default_factory=set)
    """Epochs whose seals it no longer accepts."""
    voted: set[bytes] = field(default_factory=set)
    """Roots that were stored here by votes."""
    exposed_s: int = 0
    """Seconds in which a stolen key worked here, over all thefts and without halts."""
    rebated: int = 0
    """What the settler has paid to users from the inputs of their orders."""
    observe: Callable[[int, Sequence[bytes], bytes], None] | None = None
    """Receives the time, topics and data of each log."""
    recent: list[tuple[int, IndexedLog]] = field(default_factory=list)
    """(time, log) of the events that members report, until the cut includes them."""

    @property
    def halted(self) -> bool:
        """Whether it makes no blocks; its clock stands still too."""
        return self.halted_until > 0

    def index(self, logs: Any) -> None:
        """Add the logs of a transaction to the account table."""
        block = self.env.block
        if self.observe:
            for _, topics, data in logs:
                self.observe(self.env.now, topics, data)
        self.recent += [
            (self.env.now, IndexedLog(at, topics, data, block))
            for at, topics, data in logs
            if topics[0] in REPORTED_TOPICS
        ]
        self.rebated += sum(
            unsigned(data, 1) for _, topics, data in logs if REBATED_TOPIC in topics
        )
        self.table = self.table.apply(
            IndexedLog(at, topics, data, block) for at, topics, data in logs
        )

    def events(self, cut: int, until: int) -> RecentEvents:
        """Return what a member has read above the cut, if it sees the blocks up to a time."""
        self.recent = [(time, log) for time, log in self.recent if log.block > cut]
        events, head = RecentEvents(self.spec, cut), min(self.env.block, self._slot(until)[0])
        events.extend((log for time, log in self.recent if time <= until), head)
        return events

    def close(self) -> None:
        """Record the block that is being made."""
        self.blocks.append(self._block(self.env.block, self.env.now, self.table))

    def _block(self, number: int, timestamp: int, table: Table) -> tuple[CutBlock, Table]:
        root = table.root
        salt = keccak(self.spec.id.to_bytes(8, "big") + number.to_bytes(8, "big") + root)
        return CutBlock(self.spec.id, number, salt, root, timestamp), table

    def _slot(self, now: int) -> tuple[int, int]:
        """Return the number and the timestamp of the block that is due at a time."""
        at = int((now - START) / self.block_s)
        return START // 1_000 + at, int(START + at * self.block_s)

    def go_on(self, now: int) -> None:
        """Begin the block of a time."""
        if self.halted and now >= self.halted_until:
            self.halts.append(range(self.env.now, self.halted_until))
            self.halted_until = 0
        number, timestamp = self._slot(now)
        if self.halted or timestamp <= self.env.now:
            return
        self.close()
        self.env.mine(number - self.env.block, timestamp - self.env.now)

    def final(self, now: int) -> CutBlock:
        """Return the newest final block. Except in a halt, empty blocks follow a recorded one."""
        while len(self.blocks) > 1 and self.blocks[1][0].timestamp <= now - self.final_s:
            del self.blocks[0]
        (last, table), (number, timestamp) = self.blocks[0], self._slot(now - self.final_s)
        is_halted = timestamp >= self.env.now or any(timestamp in halt for halt in self.halts)
        if last.timestamp < timestamp and not is_halted:
            self.blocks[0] = self._block(number, timestamp, table)
        return self.blocks[0][0]
