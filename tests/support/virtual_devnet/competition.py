"""Start `crash.py` and `joiner.py`, which need a process of their own for its clocks."""

import subprocess
import sys
from pathlib import Path

import msgspec

from keeper.devnet.cluster import Strategy
from tests.support.finality_steps import FinalitySteps
from tests.support.shared_data import ROOT

STATUS_POLL_S = 4
"""At a devnet's usual rate, the requests for the status take a third of the CPU time."""
FINALITY_S = 960
CRASH_S = FINALITY_S + 140
"""The length of a crash: until the first liquidations are final, and the next ones are mined."""


class CrashPlan(msgspec.Struct, frozen=True):
    """Each member's policy and bond, and a price for every `trader_prices.STEP_S`.

    `seed` draws the traders' leverages, and the run ends `seconds` after the first price.
    `gas_wei` is the chains' gas price at each of the prices; by default, anvil's 1 gwei.
    """

    strategies: tuple[Strategy, ...]
    bond_ether: float
    prices: tuple[int, ...]
    traders: int = 30
    seed: int = 1
    seconds: int = CRASH_S
    gas_wei: tuple[int, ...] = ()


class Long(msgspec.Struct, frozen=True):
    """A trader before the crash. `size` is in 10**-8 ETH, and the others are µUSD."""

    collateral: int
    size: int
    quote: int


class ExecutedTask(msgspec.Struct, frozen=True):
    """A liquidation. Times count from the first price, and amounts are µUSD.

    `asked` is the highest price that the first keeper's policy has asked for in its auction, and
    `is_fixed` is whether that bid was fixed.
    """

    keeper: int
    trader: int
    listed_s: int
    mined_s: int
    value: int
    bonus: int
    price: int
    gas_wei: int
    asked: int = 0
    is_fixed: bool = False


class CrashResult(msgspec.Struct, frozen=True):
    """A crash's inputs and outcome.

    Args:
        parameters: the network's, encoded.
        prices: the published ones.
        longs: by trader.
        executions: in the order of the chain.
        equities: each trader's µUSD at the last price.
        booked: the µUSD of liquidations in each keeper's own ledger.
    """

    parameters: bytes
    prices: list[int]
    longs: list[Long]
    executions: list[ExecutedTask]
    equities: list[int]
    booked: list[int]


class JoinerPlan(msgspec.Struct, frozen=True):
    """The chains, and the seconds in which the orders become final."""

    block_s: int
    finality: FinalitySteps
    seconds: int


class JoinerResult(msgspec.Struct, frozen=True):
    """The awarded auctions, and those with a bid of the joiner and of each member."""

    auctions: int
    joiner: int
    members: list[int]


def _run(module: str, plan: msgspec.Struct, folder: Path) -> bytes:
    program = [sys.executable, "-m", f"tests.support.virtual_devnet.{module}"]
    command = [*program, msgspec.json.encode(plan).decode(), str(folder)]
    return subprocess.run(command, stdout=subprocess.PIPE, check=True, cwd=ROOT).stdout


def run_crash(plan: CrashPlan, folder: Path) -> CrashResult:
    """Play a crash in an empty folder."""
    return msgspec.json.decode(_run("crash", plan, folder), type=CrashResult)


def run_joiner(plan: JoinerPlan, folder: Path) -> JoinerResult:
    """Play auctions with a keeper without a seat, in an empty folder."""
    return msgspec.json.decode(_run("joiner", plan, folder), type=JoinerResult)
