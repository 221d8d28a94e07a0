"""Control and poll a running local network: its chains and its keeper processes.

Each keeper runs the same command that an operator runs. `launch.py` starts them.

`guard` registers a child process with reaper.py, which stops it when the devnet exits.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

import trio

from keeper.chain.concurrent import gather
from keeper.common.errors import LocalError
from keeper.common.storage.files import replace_file
from keeper.common.units import ChainId
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil
from keeper.devnet.nodes.litecoind import Litecoind
from keeper.devnet.reaper import RegisterChild, stop_process
from keeper.settings.keys import Keys
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.sections import LightClientConfig
from keeper.web.client import get_json

if TYPE_CHECKING:
    from keeper.devnet.protocols.loans import Lending

STOP_S = 10.0
FINISH_S, QUIET_POLLS = 20.0, 6
"""The longest wait for open auctions, and the polls in which the last price becomes final."""
POLL_S, POLL_ACCOUNTS = 0.2, 4_000
"""The pause between two requests for the status, and the accounts for which it grows by as much."""


def scaled_timeout(seconds: float) -> float:
    """Return a timeout scaled by the machine's load, so that a busy machine causes no failure."""
    return seconds * max(1.0, os.getloadavg()[0] / (os.cpu_count() or 1))


def poll_s(shortest_s: float, timeout_s: float) -> float:
    """Return the pause between two polls. It grows to 2 s for the long waits of slow finality."""
    return max(shortest_s, min(2.0, timeout_s / 1_000))


def keeper_command() -> list[str]:
    """Return the command that an operator types as `keeper`."""
    return [sys.executable, "-m", "keeper"]


async def command(home: Path, *arguments: str) -> str:
    """Run a `keeper` command on a home and return what it prints.

    Raises:
        LocalError: it failed.
    """
    line = [*keeper_command(), *arguments, "--home", str(home)]
    result = await trio.run_process(line, check=False, capture_stdout=True, capture_stderr=True)
    if result.returncode != 0:
        stderr = result.stderr.decode().strip()
        raise LocalError(f"keeper {' '.join(arguments[:2])}: {stderr}", where=str(home))
    return result.stdout.decode()


def write_key(path: Path, secret: bytes) -> None:
    """Write a test key into a file that only its owner can read."""
    replace_file(path, f"{secret.hex()}\n".encode(), 0o600)


@dataclass(slots=True)
class KeeperProcess:
    """One keeper: its home, its ports, and the process while it runs."""

    index: int
    home: Path
    http_port: int
    p2p_port: int
    peer: str = ""
    keys: Keys | None = None
    process: trio.Process | None = None
    guard: RegisterChild | None = None
    command: list[str] = field(default_factory=keeper_command)
    is_detached: bool = False
    """Whether it runs in a session of its own, where the terminal's Ctrl-C does not reach it."""
    niceness: int = 0
    """How far its CPU priority is below that of the devnet and its chains."""

    async def start(self) -> None:
        """Run `keeper run` on this home. `--quick-keys` selects weak, fast key encryption."""
        options = "--home", str(self.home), "--quick-keys", "--log-json"
        level = os.environ.get("KEEPER_LOG_LEVEL", "info")
        await self._open([*self.command, "run", *options, "--log-level", level])

    async def _open(self, line: Sequence[str], **options: Any) -> None:
        """Start a process whose output goes to the home's log."""
        with (self.home / "keeper.log").open("ab") as output:
            self.process = await trio.lowlevel.open_process(
                line,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=self.is_detached,
                **options,
            )
        if self.niceness:
            os.setpriority(os.PRIO_PROCESS, self.process.pid, os.nice(0) + self.niceness)
        if self.guard is not None:
            await self.guard(self.process.pid)

    def kill(self) -> None:
        """Kill the process immediately, as a power loss would."""
        if self.process is not None:
            self.process.send_signal(signal.SIGKILL)

    async def stop(self) -> None:
        """Terminate the process, and kill it if it does not exit in time, also when cancelled."""
        if self.process is not None:
            with trio.CancelScope(shield=True):
                await stop_process(self.process, STOP_S)
            self.process = None

    async def status(self) -> dict[str, Any] | None:
        """Return /status, or None while the node does not answer."""
        value = await get_json("127.0.0.1", self.http_port, "/status")
        return value if isinstance(value, dict) else None

    async def ready(self) -> dict[str, Any] | None:
        """Return /readyz, or None while the node does not answer."""
        value = await get_json("127.0.0.1", self.http_port, "/readyz")
        return value if isinstance(value, dict) else None


@dataclass(frozen=True, slots=True)
class DevBridge:
    """A devnet's USDC bridge: its attester's key and port, and its contract on each chain."""

    key: bytes
    port: int
    contracts: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Strategy:
    """A keeper's liquidation policy, and the sections with its policies' settings."""

    policy: str
    sections: str


@dataclass(slots=True)
class Cluster:
    """A running local network."""

    folder: Path
    chains: dict[ChainId, Anvil]
    spec: NetworkSpec
    parameters: Parameters
    wallets: dict[ChainId, BatchSender]
    keepers: list[KeeperProcess] = field(default_factory=list)
    light_clients: dict[ChainId, LightClientConfig] = field(default_factory=dict)
    guard: RegisterChild | None = None
    policies: Mapping[str, str] = field(default_factory=dict)
    providers: dict[ChainId, str] = field(default_factory=dict)
    """Endpoints that keepers use instead of the chains' own."""
    sections: str = ""
    """Extra settings for the first keeper only."""
    bridges: str = ""
    """The `[bridges]` settings of every keeper."""
    bridge: DevBridge | None = None
    exchanges_port: int = 0
    """The port of the stand-in exchanges, or 0 if there are none."""
    strategies: Sequence[Strategy] = ()
    """The keepers take these in turn. Without any, all run the default policy."""
    lending: Lending | None = None
    """Aave v3, if the devnet has it."""
    litecoin_daemons: list[Litecoind] = field(default_factory=list)
    """Daemons of the UTXO chain, if the network has one."""
    price_requested: bool = False
    """Set when orders wait for the next price, so that the feeds publish it early."""
    keeper_niceness: int = 0
    """`KeeperProcess.niceness` of each keeper that gets a home."""

    @property
    def contracts(self) -> tuple[ChainSpec, ...]:
        """The chains that have contracts."""
        return tuple(spec for spec in self.spec.chains if not spec.ledger)

    @property
    def endpoints(self) -> dict[ChainId, tuple[str, ...]]:
        """The endpoints that keepers use, by chain."""
        evm_endpoints = {
            chain: (self.providers.get(chain, anvil.url),) for chain, anvil in self.chains.items()
        }
        ledgers = [spec.id for spec in self.spec.chains if spec.ledger]
        return evm_endpoints | dict.fromkeys(
            ledgers, tuple(coin.url for coin in self.litecoin_daemons)
        )

    @property
    def hub(self) -> Anvil:
        """The chain that holds the bonds and most collateral."""
        return self.chains[self.spec.hub]

    @property
    def is_saved(self) -> bool:
        """Whether the chains are saved when they stop, so that the devnet can be continued."""
        return self.hub.spec.state is not None

    async def skip_finality(self) -> None:
        """Make the present blocks final, if that would take more than two further ones."""
        slow = [anvil for anvil in self.chains.values() if anvil.spec.slots_in_an_epoch > 1]
        await gather([anvil.skip_finality for anvil in slow])

    async def finish_auctions(self, announce: Callable[[str], None]) -> None:
        """Wait a short time for the open auctions, because a stopped winner pays a penalty."""
        with trio.move_on_after(scaled_timeout(FINISH_S)):
            for poll in count():
                statuses = [await keeper.status() or {} for keeper in self.keepers]
                if not any(it.get("tasks") or it.get("awards") for it in statuses):
                    if poll >= QUIET_POLLS:
                        return
                elif poll == 0:
                    announce("the keepers finish their open auctions")
                await trio.sleep(0.5)

    async def wait(
        self,
        description: str,
        condition: Callable[[Mapping[int, dict[str, Any]]], bool],
        seconds: float,
        keepers: list[KeeperProcess] | None = None,
    ) -> dict[int, dict[str, Any]]:
        """Poll until every keeper answers and `condition` holds. The timeout grows with the load.

        Raises:
            LocalError: the wait timed out. The message includes the last statuses.
        """
        chosen = self.keepers if keepers is None else keepers
        statuses: dict[int, dict[str, Any]] = {}
        pause_s = poll_s(POLL_S, seconds)
        seconds = scaled_timeout(seconds)
        with suppress(trio.TooSlowError), trio.fail_after(seconds):
            while True:
                statuses = {}
                for keeper in chosen:
                    self._check_alive(keeper)
                    value = await keeper.status()
                    if value is not None:
                        statuses[keeper.index] = value
                if len(statuses) == len(chosen) and condition(statuses):
                    return statuses
                accounts = max((it.get("accounts") or 0 for it in statuses.values()), default=0)
                await trio.sleep(max(pause_s, POLL_S * (1 + accounts // POLL_ACCOUNTS)))
        shown = {index: _short(value) for index, value in statuses.items()}
        raise LocalError(
            f"{description} did not happen in {seconds:g} s: {shown}",
            where=str(self.folder),
            remedy="look into keeper-*/keeper.log there",
        )

    def _check_alive(self, keeper: KeeperProcess) -> None:
        if keeper.process is not None and keeper.process.poll() is not None:
            tail = (keeper.home / "keeper.log").read_text(errors="replace").splitlines()[-3:]
            raise LocalError(
                f"keeper {keeper.index} ended with status {keeper.process.returncode}: "
                + " ".join(tail),
                where=str(keeper.home / "keeper.log"),
            )


def _short(value: dict[str, Any]) -> dict[str, Any]:
    names = ("phase", "view", "final_view", "sealed_view", "missing")
    return {name: value.get(name) for name in names} | {"health": value["health"]["reasons"]}
