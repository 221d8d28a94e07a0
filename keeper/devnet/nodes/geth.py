"""Find or build geth, and start it for one local chain.

    the PATH, the cache, or `go install` ─▶ genesis ─▶ `geth init` ─▶ process

The node has geth's default limits and keeps its 128 states. It listens only on loopback, and has
neither peers nor discovery. It makes no blocks by itself; see `geth_chain.py`.
"""

import json
import os
import re
import shutil
import subprocess
import tempfile
from collections import Counter
from pathlib import Path
from typing import Any

import trio

from keeper.chain.evm.codec import to_hex
from keeper.chain.evm.multicall import MULTICALL3
from keeper.chain.rejections import Rejection, rejection_of
from keeper.common.errors import LocalError, UnreachableError
from keeper.common.storage.files import replace_file
from keeper.devnet.chains import AnvilSpec, free_port, mnemonic_key
from keeper.devnet.gas_faucet import FAUCET_KEYS
from keeper.devnet.protocols import multicall
from keeper.settings.keys import address_of

GETH_VERSION = "1.17.10"
PACKAGE = f"github.com/ethereum/go-ethereum/cmd/geth@v{GETH_VERSION}"
LOG, VERSION = "geth.log", "version"
"""The files in a chain's folder with geth's log and with its own version string."""
ADVANCE = "advance"
"""The file in a chain's folder with the seconds that the next block is to skip."""
GAS_LIMIT = 60_000_000
FAUCET_WEI = 10**30
_FORK_TIMES = "shanghaiTime", "cancunTime", "pragueTime", "osakaTime"
"""The forks that Ethereum has. geth's development genesis also activates unfinished ones."""
_NO_LISTENER = '[Node.P2P]\nListenAddr = ""\n'
_VALUE = re.compile(r"\b(?:0x)?[0-9a-fA-F]{8,}\b|0x[0-9a-fA-F]+|\d+")
_RACES = Rejection.KNOWN, Rejection.NONCE_USED, Rejection.UNDERPRICED
"""The answers to a transaction that is sent again, or whose fee has become too low."""
_EXPECTED = re.compile(
    r"execution reverted|header (for hash )?not found|hash is not currently canonical"
    r"|transaction indexing is in progress|block range extends beyond current head block"
    r"|failed to retrieve log value pointer after last block"
)
"""A contract's refusal, or a block or an index that is not ready. The last is the log index."""


def ensure_geth(cache: Path) -> Path:
    """Return the geth on the PATH or in the cache, or else build the pinned version there.

    Raises:
        UnreachableError: there is none, and it cannot be built.
    """
    if on_path := shutil.which("geth"):
        return Path(on_path)
    target = cache / f"geth-{GETH_VERSION}"
    if target.exists():
        return target
    remedy = f"put geth {GETH_VERSION} on the PATH, or install Go and repeat the command"
    go = shutil.which("go")
    if go is None:
        raise UnreachableError("there is no geth, and no Go to build it", remedy=remedy)
    cache.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=cache) as scratch:
        built = subprocess.run(  # noqa: S603  # the arguments are constants
            [go, "install", PACKAGE],
            cwd=scratch,
            env=os.environ | {"GOBIN": str(Path(scratch).resolve())},
            capture_output=True,
            text=True,
            check=False,
        )
        if built.returncode:
            error = built.stderr.strip()[-600:]
            raise UnreachableError(f"`go install {PACKAGE}` failed: {error}", remedy=remedy)
        (Path(scratch) / "geth").replace(target)
    return target


async def initialize(binary: Path, spec: AnvilSpec, folder: Path, genesis_s: int) -> None:
    """Create a chain's database in a new folder. Without it, geth would join the main network.

    Raises:
        LocalError: geth fails.
    """
    template = await _run(binary, "--dev", "dumpgenesis")
    await trio.Path(folder).mkdir(parents=True)
    genesis = trio.Path(folder / "genesis.json")
    await genesis.write_text(json.dumps(_genesis(json.loads(template), spec, genesis_s)))
    await trio.Path(folder / "config.toml").write_text(_NO_LISTENER)
    await _run(binary, "init", "--datadir", str(folder), str(genesis))


async def _run(binary: Path, *arguments: str) -> bytes:
    done = await trio.run_process(
        [binary, *arguments],
        capture_stdout=True,
        capture_stderr=True,
        check=False,
        env=_variables(),
    )
    if done.returncode:
        error = done.stderr.decode(errors="replace").strip()[-600:]
        remedy = f"put geth {GETH_VERSION} first on the PATH, or take this one off it"
        raise LocalError(f"geth failed: {error}", where=str(binary), remedy=remedy)
    return done.stdout


def _variables() -> dict[str, str]:
    """Return the environment without the variables from which geth also reads its flags."""
    return {name: value for name, value in os.environ.items() if not name.startswith("GETH_")}


def _genesis(template: dict[str, Any], spec: AnvilSpec, timestamp: int) -> dict[str, Any]:
    """Return geth's development genesis, which has the system contracts, for one of our chains."""
    config = {
        name: value
        for name, value in template["config"].items()
        if name in _FORK_TIMES or not name.endswith("Time")
    }
    keys = (mnemonic_key(index, spec.mnemonic) for index in range(spec.accounts))
    balances = dict.fromkeys(keys, spec.balance_eth * 10**18) | dict.fromkeys(
        FAUCET_KEYS, FAUCET_WEI
    )
    accounts = {address_of(key).hex(): {"balance": hex(wei)} for key, wei in balances.items()}
    accounts[MULTICALL3.hex()] = {"balance": "0x0", "code": to_hex(multicall.CODE)}
    return template | {
        "config": config | {"chainId": spec.chain},
        "timestamp": hex(timestamp),
        "gasLimit": hex(GAS_LIMIT),
        "alloc": template["alloc"] | accounts,
    }


async def start(binary: Path, spec: AnvilSpec, folder: Path, port: int, ipc: Path) -> trio.Process:
    """Start the node of an initialized folder. It serves HTTP and WebSocket on one port."""
    apis = "eth,net,web3,txpool,debug"
    command = [
        str(binary), "--config", str(folder / "config.toml"), "--datadir", str(folder),
        "--networkid", str(spec.chain), "--syncmode", "full", "--cache", "64",
        "--nodiscover", "--maxpeers", "0", "--nat", "none",
        "--http", "--http.addr", "127.0.0.1", "--http.port", str(port), "--http.api", apis,
        "--ws", "--ws.addr", "127.0.0.1", "--ws.port", str(port), "--ws.api", apis,
        "--authrpc.addr", "127.0.0.1", "--authrpc.port", str(free_port()), "--ipcpath", str(ipc),
        "--miner.gaslimit", str(GAS_LIMIT), "--verbosity", "2", "--log.format", "json",
    ]  # fmt: skip
    with (folder / LOG).open("ab") as log:
        return await trio.lowlevel.open_process(
            command,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            env=_variables(),
            start_new_session=True,  # after Ctrl-C, the keepers need blocks to end their auctions
        )


def chain_folder(devnet: Path, chain: int) -> Path:
    """Return the folder of a chain's node in a devnet's folder."""
    return devnet / f"geth-{chain}"


def request_advance(folder: Path, seconds: int) -> None:
    """Ask the driver of a chain's folder to move that chain's clock forward."""
    replace_file(folder / ADVANCE, str(seconds).encode())


def take_advance(folder: Path) -> int:
    """Return and remove the requested seconds; 0 if there is no request."""
    path = folder / ADVANCE
    try:
        seconds = int(path.read_text())
        path.unlink()
    except OSError, ValueError:
        return 0
    return seconds


def node_report(devnet: Path) -> dict[str, Any]:
    """Return the report's entries about a devnet's geth nodes; none if it has no such node."""
    versions = sorted(devnet.glob(f"geth-*/{VERSION}"))
    if not versions:
        return {}
    errors = Counter[str]()
    for version in versions:
        errors += unexpected_errors(version.with_name(LOG))
    return {"client": versions[0].read_text(), "unexpected_rpc_errors": dict(errors.most_common())}


def unexpected_errors(log: Path) -> Counter[str]:
    """Count the errors that geth has answered and that no code expects, by method and text."""
    errors = Counter[str]()
    with log.open(errors="replace") as lines:
        for line in lines:
            try:
                entry = json.loads(line)
                served, _, method = entry["msg"].partition(" ")
                text = entry["err"]
            except ValueError, KeyError, TypeError:
                continue
            if served == "Served" and not _is_expected(method, text):
                errors[f"{method}: {_VALUE.sub('…', text)}"] += 1
    return errors


def _is_expected(method: str, text: str) -> bool:
    """Return whether a healthy network meets an error. Keepers recognise more kinds than these."""
    if method == "eth_sendRawTransaction":
        return rejection_of(text) in _RACES
    return _EXPECTED.match(text) is not None
