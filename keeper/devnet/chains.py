"""Fetch the pinned anvil binary and run one anvil process per local chain.

    ensure_anvil(cache) ─▶ cache/anvil-1.7.1 (sha256 checked)      npm pack, once
    run_anvil(binary, spec) ─▶ process on a free port ─▶ block 1 mined ─▶ ready

Anvil's genesis state root is always the empty root, so storage proofs against block 0 would fail.
Block 1 is therefore mined before anything is read. A chain keeps as many states as a default geth
does. `finalized` is head − 2 · `AnvilSpec.slots_in_an_epoch`, which is a depth rule and
not real finality.

Anvil's own fees are unlike a real chain's: it suggests a tip of 1 gwei, and lets the base fee decay
to nothing. A chain with `AnvilSpec.like` is therefore mined from here, at the real chain's block
time and base fee, with another sender's transactions that show the real tip.

When anvil mines at intervals of up to 2 s, it keeps a copy of the whole state for each of 1,500
blocks, whatever `--prune-history` says. All blocks at intervals are therefore mined from here. Use
`Anvil.block_s` and `Anvil.is_paused` instead of `evm_setIntervalMining`.

A fork deadlocks when several requests read past blocks at once: one holds the lock of the old
states while it waits for the original chain, and the others block the threads that would fetch the
answer. A fork's `Anvil.rpc` therefore sends one request at a time, and all clients must share it.
"""

import hashlib
import platform
import secrets
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import count
from pathlib import Path

import trio
from eth_account.hdaccount import key_from_seed, seed_from_mnemonic

from keeper.chain.http import HttpRpc
from keeper.chain.port import RECENT_STATES
from keeper.common.chains.facts import FACTS, ChainTraits
from keeper.common.errors import ConfigError, RemoteFault, UnreachableError
from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId
from keeper.devnet.port_claims import claim_port
from keeper.devnet.protocols.npm_registry import fetch_archive
from keeper.devnet.reaper import RegisterChild, stop_process

ANVIL_VERSION = "1.7.1"
_PINNED = {
    ("Linux", "x86_64"): (
        "@foundry-rs/anvil-linux-amd64",
        "10c1c727d6c1de973aeb160e59875b9a9a23464d6e74149ee8abb30b3500311b",
    ),
    ("Linux", "aarch64"): (
        "@foundry-rs/anvil-linux-arm64",
        "bebaff5c1b6ff6f55b6f2f5f415bb5543f19b948197b5e909195e81ef1727be1",
    ),
    ("Darwin", "arm64"): (
        "@foundry-rs/anvil-darwin-arm64",
        "5c9f9aad323062b1c0421a63595741430acaea150da3611e38c45071e4cf4e28",
    ),
    ("Darwin", "x86_64"): (
        "@foundry-rs/anvil-darwin-amd64",
        "50f019761f6054085e8d1c952ce4f4c53e8bebdfac90d4993c2e0ebd8915bda2",
    ),
}
"""(system, machine) → npm package and sha256 of its `bin/anvil`."""

MNEMONIC = "test test test test test test test test test test test junk"
"""The well-known development mnemonic. Never use its keys on a real chain."""

_START_S = 60.0
"""Startup timeout, long enough for a busy machine. An exit is detected immediately."""
_STOP_S = 3.0
_STATE_S = 600.0
"""The timeout for saving or loading a chain, which takes longer as the chain grows."""
_NEVER_S = 10**9
_OTHER_SENDER = "0x" + "07" * 20
_OTHER_SENDER_BLOCKS = 3
"""That account sends in every third block, so that each fee history of five blocks has its tip."""


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def ensure_anvil(cache: Path) -> Path:
    """Return the pinned anvil binary, fetched into `cache` if it is not there.

    On systems without a pinned binary, an `anvil` on the PATH is used.

    Raises:
        UnreachableError: it can neither be found nor fetched.
        ConfigError: the download is not the pinned binary.
    """
    pin = _PINNED.get((platform.system(), platform.machine()))
    if pin is None:
        on_path = shutil.which("anvil")
        if on_path is None:
            raise UnreachableError(
                f"no pinned anvil for {platform.system()} {platform.machine()}",
                remedy=f"install Foundry's anvil {ANVIL_VERSION} so that `anvil` is on the PATH",
            )
        return Path(on_path)
    package, digest = pin
    target = cache / f"anvil-{ANVIL_VERSION}"
    if target.exists() and _sha256(target) == digest:
        return target
    cache.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=cache) as scratch:
        binary = _fetch(package, Path(scratch))
        if _sha256(binary) != digest:
            raise ConfigError(
                f"the fetched anvil is not the pinned one ({_sha256(binary)})",
                where=package,
                remedy="do not run it; check the package source npm is configured with",
            )
        binary.chmod(0o755)
        binary.replace(target)
    return target


def _fetch(package: str, scratch: Path) -> Path:
    archive, binary = fetch_archive(f"{package}@{ANVIL_VERSION}", scratch), scratch / "anvil"
    try:
        with tarfile.open(archive) as files, binary.open("wb") as target:
            member = files.extractfile("package/bin/anvil")
            if member is None:
                raise ValueError("its binary is not a regular file")
            shutil.copyfileobj(member, target)
    except (OSError, ValueError, KeyError, tarfile.TarError) as error:
        raise UnreachableError(f"anvil cannot be unpacked: {error}", where=package) from error
    return binary


PORTS = range(20_000, 32_768)
_recent_ports: deque[int] = deque(maxlen=1_000)
"""Recently returned ports, which their callers may not have opened yet."""


@dataclass(frozen=True, slots=True)
class AnvilSpec:
    """How one devnet chain behaves.

    Args:
        chain: its id.
        port: 0 chooses a free one.
        block_time_s: interval mining; None mines a block per transaction.
        no_mining: only `Anvil.mine` produces blocks.
        slots_in_an_epoch: `finalized` is head − 2 · this.
        accounts: how many accounts of the mnemonic are funded.
        timestamp: of the genesis block, so that chains can be identical; None for the wall clock.
        extra: further flags.
        manual_clock: a block has its parent's timestamp unless `evm_setNextBlockTimestamp` sets
            another. The wall clock and `evm_increaseTime` then have no effect.
        like: the real chain whose block time and calm fees it has; this overrides `block_time_s`.
            A built-in chain that mines at intervals is like its real one by default.
        history: the number of recent blocks whose state can be read.
        fork_of: the endpoint of a chain whose state it starts from.
        state: the file to which it is saved when it stops, and from which it continues.
        starts_aged: it starts with the past blocks that give its final block the usual age.
    """

    chain: ChainId
    port: int = 0
    block_time_s: int | None = 1
    no_mining: bool = False
    slots_in_an_epoch: int = 1
    accounts: int = 10
    balance_eth: int = 10_000
    mnemonic: str = MNEMONIC
    timestamp: int | None = None
    extra: tuple[str, ...] = ()
    manual_clock: bool = False
    like: ChainTraits | None = None
    history: int = RECENT_STATES
    fork_of: str | None = None
    state: Path | None = None
    starts_aged: bool = False

    def __post_init__(self) -> None:
        if self.like is None and self.block_time_s and not (self.no_mining or self.manual_clock):
            object.__setattr__(self, "like", FACTS.get(self.chain))

    @property
    def own_block_s(self) -> float:
        """The interval at which this process mines the blocks, or 0 if it does not."""
        if self.like is not None:
            return self.like.block_s
        return 0 if self.no_mining else self.block_time_s or 0

    def past_times(self) -> range:
        """Return the timestamps of the blocks before the present, from the genesis block on."""
        blocks = 2 * self.slots_in_an_epoch if self.starts_aged else 0
        block_s = self.block_time_s or 1
        now = CLOCK.unix_s()
        return range(now - (blocks + 1) * block_s, now, block_s)


@dataclass(slots=True)
class Anvil:
    """One running chain. Mine after each `anvil_set*` call, which makes no block itself."""

    spec: AnvilSpec
    port: int
    process: trio.Process
    rpc: HttpRpc
    base_fee: int = 0
    """With `AnvilSpec.like`, the base fee of the next blocks; set it for a crash."""
    block_s: float = 0
    """With `AnvilSpec.own_block_s`, the interval between the regular blocks."""
    is_paused: bool = False
    """With `AnvilSpec.own_block_s`, whether the regular blocks are suspended."""
    _keys: list[bytes] = field(default_factory=list)

    @property
    def chain(self) -> ChainId:
        """Return the chain id."""
        return self.spec.chain

    @property
    def url(self) -> str:
        """Return the HTTP address; a websocket is served on the same port."""
        return f"http://127.0.0.1:{self.port}"

    def key(self, index: int) -> bytes:
        """Return the private key of a funded account."""
        while len(self._keys) <= index:
            self._keys.append(mnemonic_key(len(self._keys), self.spec.mnemonic))
        return self._keys[index]

    async def mine(self, blocks: int = 1) -> None:
        """Mine blocks now, including any pending transactions."""
        await self.rpc.call("anvil_mine", [hex(blocks)])

    async def skip_finality(self) -> None:
        """Mine the blocks after which the present ones are final."""
        for _ in range(self.spec.slots_in_an_epoch):  # prices are published in between
            await self.mine(2)

    def market_fees(self) -> dict[str, int]:
        """Return a transaction's fee fields on a chain like a real one; empty on any other."""
        if self.spec.like is None:
            return {}
        # A tip of 0 would make a keeper fall back on anvil's suggestion.
        return {"maxFeePerGas": 10**13, "maxPriorityFeePerGas": max(1, self.spec.like.calm_tip)}

    async def stop(self) -> None:
        """Terminate the process, and kill it if it does not exit in time."""
        await stop_process(self.process, _STOP_S if self.spec.state is None else _STATE_S)


_seed = lru_cache(maxsize=4)(seed_from_mnemonic)
"""Cached: the seed takes 2,048 hashing rounds and is the same for all accounts of a mnemonic."""


@lru_cache(maxsize=256)  # every chain of a process has the same accounts
def mnemonic_key(index: int, mnemonic: str = MNEMONIC) -> bytes:
    """Return the private key of account `index` of a mnemonic (m/44'/60'/0'/0/index)."""
    key: bytes = key_from_seed(_seed(mnemonic, ""), f"m/44'/60'/0'/0/{index}")
    return key


def free_port() -> int:
    """Return a free loopback TCP port that no other devnet and no outgoing connection will take.

    Systems use ports from 32768 upward for outgoing connections, so those are avoided.
    """
    while True:
        port = PORTS.start + secrets.randbelow(len(PORTS))
        if port not in _recent_ports and claim_port(port):
            _recent_ports.append(port)
            return port


def _command(binary: Path, spec: AnvilSpec, port: int) -> list[str]:
    past_states = spec.history - 1  # anvil does not count the head's
    command = [
        str(binary), "--silent", "--host", "127.0.0.1", "--port", str(port),
        "--chain-id", str(spec.chain), "--prune-history", str(past_states),
        "--slots-in-an-epoch", str(spec.slots_in_an_epoch), "--hardfork", "prague",
        "--accounts", str(spec.accounts), "--balance", str(spec.balance_eth),
        "--mnemonic", spec.mnemonic, "--no-request-size-limit",
    ]  # fmt: skip
    if spec.like is not None:
        command += ["--no-mining", "--base-fee", str(spec.like.calm_fee)]
    elif spec.no_mining or spec.own_block_s:
        command.append("--no-mining")
    if spec.timestamp is not None:
        command += ["--timestamp", str(spec.timestamp)]
    if spec.fork_of is not None:
        command += ["--fork-url", spec.fork_of]
    if spec.state is not None:  # by default, anvil would also save the chain every minute
        command += ["--state", str(spec.state), "--state-interval", str(_NEVER_S)]
    return [*command, *spec.extra]


@asynccontextmanager
async def run_anvil(
    binary: Path, spec: AnvilSpec, register_child: RegisterChild | None = None
) -> AsyncIterator[Anvil]:
    """Run one chain inside the context. On entry it is ready and block 1 is mined.

    Args:
        binary: anvil.
        spec: how it behaves.
        register_child: receives the process id, so that the process ends when this one does.

    Raises:
        UnreachableError: it does not come up.
    """
    port = spec.port or free_port()
    genesis_s, *past_times = spec.past_times()
    process = await trio.lowlevel.open_process(
        _command(binary, replace(spec, timestamp=genesis_s) if past_times else spec, port),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=None if sys.flags.dev_mode else subprocess.DEVNULL,
        # Ctrl-C must not reach a chain that is saved, because its keepers have to stop first.
        start_new_session=spec.state is not None,
    )
    url = f"http://127.0.0.1:{port}"
    rpc = HttpRpc(url) if spec.fork_of is None else HttpRpc(url, connections=1)
    anvil = Anvil(spec, port, process, rpc, block_s=spec.own_block_s)
    try:
        if register_child is not None:
            await register_child(process.pid)
        await _wait_until_ready(anvil)
        if past_times:
            await _mine_past(anvil, past_times)
        if spec.manual_clock:
            await anvil.rpc.call("anvil_setBlockTimestampInterval", [0])
        if spec.timestamp is not None:
            await anvil.rpc.call("evm_setNextBlockTimestamp", [hex(spec.timestamp + 1)])
        await anvil.mine()
        if spec.own_block_s:
            async with mined_here(anvil):
                yield anvil
        else:
            yield anvil
    finally:
        with trio.CancelScope(shield=True):
            await anvil.rpc.aclose()
            await anvil.stop()


async def _mine_past(anvil: Anvil, times: Sequence[int]) -> None:
    """Mine a block at each of some past times, and return the chain's clock to the present."""
    for timestamp in times:
        await anvil.rpc.call("evm_setNextBlockTimestamp", [timestamp])
        await anvil.mine()
    await anvil.rpc.call("evm_setTime", [CLOCK.unix_s()])


@asynccontextmanager
async def mined_here(anvil: Anvil) -> AsyncIterator[None]:
    """Mine at intervals inside the context, and at the fees of the real chain that it is like."""
    like, call = anvil.spec.like, anvil.rpc.call
    if like is not None:
        anvil.base_fee = like.calm_fee
        await call("anvil_setBalance", [_OTHER_SENDER, hex(10**24)])
        await call("anvil_impersonateAccount", [_OTHER_SENDER])
    transfer = {"from": _OTHER_SENDER, "to": _OTHER_SENDER, "gas": hex(21_000)}
    transfer |= {name: hex(wei) for name, wei in anvil.market_fees().items()}

    # After Ctrl-C, the keepers need blocks until their open auctions have ended.
    mining = trio.CancelScope(shield=True)

    async def mine_until_exit() -> None:
        with mining:
            await mine()

    async def mine() -> None:
        due = trio.current_time()
        for block in count():
            due = max(due + anvil.block_s, trio.current_time())
            await trio.sleep_until(due)
            if anvil.is_paused:
                continue
            with suppress(RemoteFault):  # a test may have stopped the chain
                if like is not None:
                    await call("anvil_setNextBlockBaseFeePerGas", [hex(anvil.base_fee)])
                    if block % _OTHER_SENDER_BLOCKS == 0:
                        await call("eth_sendTransaction", [transfer])
                await anvil.mine()

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(mine_until_exit)
            try:
                yield
            finally:
                mining.cancel()
    except BaseExceptionGroup as group:  # the caller's error is raised as it is on any other chain
        if len(group.exceptions) > 1:
            raise
        raise group.exceptions[0] from group.exceptions[0].__cause__


async def _wait_until_ready(anvil: Anvil) -> None:
    state = anvil.spec.state
    with trio.move_on_after(_START_S if state is None else _STATE_S):
        while anvil.process.poll() is None:
            try:
                if int(await anvil.rpc.call("eth_chainId"), 16) == anvil.chain:
                    return
            except RemoteFault:
                await trio.sleep(0.02)
    if state is not None and state.exists():
        raise ConfigError(
            f"anvil cannot load chain {anvil.chain}; its file may be cut off",
            where=str(state),
            remedy="remove the devnet's directory to start a new devnet",
        )
    raise UnreachableError(
        f"anvil for chain {anvil.chain} does not answer", where=anvil.url, remedy="try another port"
    )
