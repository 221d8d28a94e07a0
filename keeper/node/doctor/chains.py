"""The chains: endpoints that answer and agree, contracts that are there, bond and gas.

every endpoint ─▶ Sample ─┬▶ reachable, right chain, quick?      judged alone
└▶ same hash at a common height, lag?  judged together
best endpoint  ─▶ code, bond, balances, nonces, breaker          what a node will meet
"""

import math
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from statistics import median_low
from typing import Any

import trio
from eth_abi.exceptions import DecodingError
from eth_utils.address import to_checksum_address

from keeper.chain.evm import codec
from keeper.common.endpoint_url import shown
from keeper.common.errors import FlowkeeperError, RemoteFault
from keeper.common.units import ChainId
from keeper.contracts import decode_result, encode_call
from keeper.contracts.records.bonds import BondStatus
from keeper.contracts.releases import release_of
from keeper.guard.wiring import lanes_of
from keeper.margin.breaker import EVERYWHERE, Action, BreakerLevel
from keeper.node.doctor.finding import Finding, bad, fine, odd
from keeper.node.doctor.pinned_call import check_pinned_call
from keeper.node.doctor.releases import AMSTERDAM_FIELD, check_releases
from keeper.node.doctor.seats import seat_cost
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.transactions.accounts import account_of
from keeper.transactions.request import SenderRole

ASK_S = 10.0
"""How long one endpoint may take for one answer before it counts as silent."""
SLOW_S = 1.0
"""Two ticks: an endpoint this slow makes every observation late."""
MOST_LAG = 5
"""Blocks that endpoints of one chain may lie apart."""
GAS = 500_000
"""More than any transaction a keeper sends needs."""
FEW = 20
"""Transactions whose gas an account should hold."""

_ODD = (TypeError, ValueError, KeyError)
"""What reading an answer of another shape raises."""

Ask = Callable[[str, str, Sequence[Any]], Awaitable[Any]]
"""(endpoint, method, params) → result, or RemoteFault."""


@dataclass(frozen=True, slots=True)
class Sample:
    """What one endpoint said; `why` where it did not."""

    url: str
    took_s: float = math.inf
    chain: int = 0
    number: int = 0
    timestamp: int = 0
    why: str = ""


def endpoints(chain: ChainId, samples: Sequence[Sample]) -> list[Finding]:
    """Judge the endpoints of one chain, each alone."""
    check, found = f"chain_{chain}", []
    for sample in samples:
        name = shown(sample.url)
        remedy = f"start it, or take it out of [chains.{chain}]: most must answer"
        if not sample.why and sample.chain != chain:
            found.append(bad(check, f"{name} serves chain {sample.chain}, not {chain}", remedy))
        elif sample.why:
            found.append(bad(check, f"{name} does not answer: {sample.why}", remedy))
        elif sample.took_s > SLOW_S:
            said = f"{name} takes {sample.took_s:.1f} s for an answer"
            found.append(odd(check, said, "use an endpoint nearer by"))
        else:
            said = f"{name}: block {sample.number}, {sample.took_s * 1000:.0f} ms"
            found.append(fine(check, said))
    return found


def agreement(chain: ChainId, hashes: Mapping[str, str], samples: Sequence[Sample]) -> Finding:
    """Judge the endpoints of one chain against each other.

    Args:
        chain: its id.
        hashes: endpoint → hash of one block that all should have.
        samples: of the endpoints that answered.
    """
    check = f"chain_{chain}_agreement"
    if len(hashes) < 2:
        return odd(
            check,
            "one endpoint alone says what is final",
            f"add two endpoints of others to [chains.{chain}], or a [light_client.{chain}]",
        )
    if len(set(hashes.values())) > 1:
        rows = "; ".join(f"{shown(url)}: {seen[:12]}…" for url, seen in hashes.items())
        return bad(check, f"endpoints disagree on a block: {rows}", "find out which one lies")
    lowest, highest = (f(samples, key=lambda one: one.number) for f in (min, max))
    lag = highest.number - lowest.number
    if lag > MOST_LAG:
        return odd(check, f"{shown(lowest.url)} lags {lag} blocks behind", "use another endpoint")
    return fine(check, f"{len(hashes)} endpoints agree, at most {lag} blocks apart")


def contracts(chain: ChainId, sizes: Mapping[str, int]) -> Finding:
    """Judge whether every contract of the descriptor has code."""
    absent = sorted(name for name, size in sizes.items() if size == 0)
    if absent:
        return bad(
            f"chain_{chain}_contracts",
            f"there is no code at {', '.join(absent)}",
            "copy network.json again, or mend the endpoint: it may serve another network",
        )
    return fine(f"chain_{chain}_contracts", f"{len(sizes)} contracts")


def breakers(chain: ChainId, levels: Mapping[Action, int], paused: bool) -> Finding:
    """Judge what the chain's breaker holds back everywhere."""
    held = [
        f"{action.name.lower()} {BreakerLevel(level).name.lower()}"
        for action, level in sorted(levels.items())
        if 0 < level <= BreakerLevel.CURSED
    ]
    said = "; ".join((["paused by governance"] if paused else []) + held)
    if said:
        return odd(f"chain_{chain}_breaker", said, "see why: keeper breaker list HOME/tick")
    return fine(f"chain_{chain}_breaker", "nothing is held back")


def gas(chain: ChainId, lane: str, address: bytes, balance: int, price: int, live: bool) -> Finding:
    """Judge whether an account can pay for its transactions."""
    check, one = f"chain_{chain}_gas", max(1, price * GAS)
    said = f"{lane} 0x{address.hex()} can pay for {balance // one} transactions"
    remedy = f"send coins of chain {chain} to {to_checksum_address(address)}"
    if balance < one:
        return (bad if live else odd)(check, said, remedy)
    return odd(check, said, remedy) if balance < FEW * one else fine(check, said)


def nonces(chain: ChainId, lane: str, mined: int, pending: int, running: bool) -> Finding | None:
    """Judge whether transactions of an earlier life still wait; None where nothing is odd."""
    if pending <= mined or running:
        return None
    return odd(
        f"chain_{chain}_nonces",
        f"{pending - mined} transactions of {lane} wait to be mined",
        "start the node: it goes on with them; keeper tx list shows them",
    )


def bond(status: BondStatus, amount: int, least: int) -> Finding:
    """Judge the keeper's bond on the hub."""
    match status:
        case BondStatus.ACTIVE if amount >= least:
            return fine("bond", f"{amount / 10**18:g} at stake")
        case BondStatus.ACTIVE:
            return odd(
                "bond",
                f"{amount / 10**18:g} at stake, below the minimum {least / 10**18:g}",
                "keeper bond post",
            )
        case BondStatus.NONE:
            return odd("bond", "no bond: this node can only follow", "keeper bond join")
        case BondStatus.LEAVING:
            return odd("bond", "this keeper is leaving", "keeper bond status")
        case BondStatus.JAILED:
            return odd("bond", "the hub jailed this keeper for no-shows", "keeper bond unjail")
        case BondStatus.TOMBSTONED:
            return bad("bond", "this keeper equivocated and is out for ever", "make a new home")


@dataclass(slots=True)
class ChainFindings:
    """Findings about chains, and the newest timestamp of each that answered."""

    found: list[Finding] = field(default_factory=list)
    heads: list[int] = field(default_factory=list)


async def examine(
    settings: Config, spec: NetworkSpec, mine: Keys | None, running: bool, ask: Ask
) -> ChainFindings:
    """Measure and judge every chain, all at once."""
    seen = ChainFindings()
    parts: dict[ChainId, ChainFindings] = {}

    async def one(chain: ChainSpec) -> None:
        parts[chain.id] = await _chain(settings, spec, chain, mine, running, ask)

    async with trio.open_nursery() as nursery:
        for chain in spec.chains:
            nursery.start_soon(one, chain)
    for _, part in sorted(parts.items()):
        seen.found += part.found
        seen.heads += part.heads
    return seen


async def _chain(
    settings: Config,
    spec: NetworkSpec,
    chain: ChainSpec,
    mine: Keys | None,
    running: bool,
    ask: Ask,
) -> ChainFindings:
    if chain.ledger:
        from keeper.node.doctor.bitcoin import daemons  # others need not load it

        return ChainFindings(await daemons(chain, settings.endpoints.get(chain.id, ()), ask))
    samples: dict[str, Sample] = {}

    async def sample(url: str) -> None:
        samples[url] = await _sample(url, ask)

    async with trio.open_nursery() as nursery:
        for url in settings.endpoints.get(chain.id, ()):
            nursery.start_soon(sample, url)
    ordered = [samples[url] for url in settings.endpoints.get(chain.id, ())]
    seen = ChainFindings(endpoints(chain.id, ordered))
    works = [sample for sample in ordered if not sample.why and sample.chain == chain.id]
    if not works:
        return seen
    seen.heads.append(median_low(work.timestamp for work in works))
    best = min(works, key=lambda one: one.took_s).url

    async def call(method: str, *params: Any) -> Any:
        return await ask(best, method, params)

    try:
        seen.found.append(agreement(chain.id, await _hashes(works, ask), works))
        most = _oldest(spec)
        client = settings.light_client.get(chain.id)
        before_gloas = client is not None and client.gloas_epoch < 0
        seen.found += await _prospects(chain.id, works, most, before_gloas, ask)
        seen.found += await _history(chain, works, ask)
        lanes = tuple(SenderRole) if chain.contracts else lanes_of(settings, chain.id)
        live = settings.node.mode == "live"
        seen.found += await _contents(spec, chain, mine, lanes, live, running, call)
    except (FlowkeeperError, DecodingError, ArithmeticError, *_ODD) as error:
        said = f"{shown(best)} answers oddly: {type(error).__name__} {error}"
        seen.found.append(bad(f"chain_{chain.id}", said, "use another endpoint"))
    return seen


async def _sample(url: str, ask: Ask) -> Sample:
    start = trio.current_time()
    try:
        number = int(await ask(url, "eth_chainId", ()), 16)
        took = trio.current_time() - start
        block = await ask(url, "eth_getBlockByNumber", ("latest", False))
        return Sample(url, took, number, int(block["number"], 16), int(block["timestamp"], 16))
    except RemoteFault as fault:
        return Sample(url, why=str(fault))
    except _ODD as error:
        return Sample(url, why=f"no answer of an EVM chain ({type(error).__name__})")


async def _hashes(works: Sequence[Sample], ask: Ask) -> dict[str, str]:
    common = max(0, min(work.number for work in works) - 1)
    found = {}
    for work in works:
        block = await ask(work.url, "eth_getBlockByNumber", (hex(common), False))
        found[work.url] = str(block["hash"])
    return found


def _oldest(spec: NetworkSpec) -> int:
    """Return after how many seconds the network takes state as old; 0 where nobody says."""
    if not spec.parameters:
        return 0
    return Parameters.decode(spec.parameters).breakers.state_soft_age_s


def finality(chain: ChainId, name: str, lag_s: int, oldest_s: int) -> Finding:
    """Judge whether a chain's final blocks are young enough for its network."""
    check, said = f"chain_{chain}_final", f"{name}: blocks are final after {lag_s} s"
    if 0 < oldest_s < lag_s:
        said += f", and the network takes state as old after {oldest_s} s"
        return bad(
            check, said, "the network's parameters do not fit this chain: tell its governors"
        )
    return fine(check, said)


async def _history(chain: ChainSpec, works: Sequence[Sample], ask: Ask) -> list[Finding]:
    """Judge whether the logs since the contracts' first block can be read."""
    addresses = [to_checksum_address(at) for _, at in chain.contracts]
    first = hex(chain.start_block)
    query = {"address": addresses, "fromBlock": first, "toBlock": first}
    found = []
    for work in works if addresses else ():
        try:
            await ask(work.url, "eth_getLogs", (query,))
        except RemoteFault as fault:
            said = (
                f"{shown(work.url)} has block {work.number}, and no logs of block"
                f" {chain.start_block}, where the contracts begin: {fault}"
            )
            found.append(bad(f"chain_{chain.id}_history", said, "use one that keeps all logs"))
    return found


async def _prospects(
    chain: ChainId, works: Sequence[Sample], oldest_s: int, before_gloas: bool, ask: Ask
) -> list[Finding]:
    """Judge what a node will meet: the next fork, blocks that become final, proofs of them."""
    found = []
    for work in works:
        name = shown(work.url)
        found += await check_pinned_call(chain, work.url, ask)
        final = await ask(work.url, "eth_getBlockByNumber", ("finalized", False))
        if final is None:
            said = f"{name} knows no final block"
            found.append(bad(f"chain_{chain}_final", said, "use another endpoint, or wait"))
            continue
        lag = work.timestamp - int(final["timestamp"], 16)
        found.append(finality(chain, name, lag, oldest_s))
        try:
            await ask(work.url, "eth_getProof", ("0x" + "00" * 20, [], final["number"]))
        except RemoteFault as fault:
            found.append(unproven(chain, name, str(fault)))
    head = await ask(works[0].url, "eth_getBlockByNumber", ("latest", False))
    try:
        config = await ask(works[0].url, "eth_config", ())
    except RemoteFault:
        config = None  # older nodes do not tell (EIP-7910)
    return [*found, *forks(chain, head, config, before_gloas)]


def unproven(chain: ChainId, name: str, why: str) -> Finding:
    """Tell that an index cannot be checked against the state of final blocks."""
    return odd(
        f"chain_{chain}_proofs",
        f"{name} proves no state of final blocks: {why}",
        "reth: --rpc.eth-proof-window 100000; or use an endpoint with archive state",
    )


def forks(chain: ChainId, head: Any, config: Any, before_gloas: bool) -> Iterator[Finding]:
    """Judge whether this release reads the chain's headers, and will go on to."""
    check, newer = f"chain_{chain}_fork", "install a newer release before"
    try:
        codec.header(chain, head)
    except ValueError as error:
        said = f"its newest header is none that this release knows ({error})"
        yield bad(check, said, "install a newer release")
        return
    following = config.get("next") if isinstance(config, dict) else None
    if not isinstance(following, dict):
        return
    day = datetime.fromtimestamp(int(following["activationTime"]), UTC).date()
    if codec.NEWEST_FIELD in head:
        said = f"a fork follows on {day}, after {codec.NEWEST_FORK}, the last one known here"
        yield odd(check, said, newer)
    elif before_gloas:
        said = (
            f"a fork follows on {day}: if it is {codec.NEWEST_FORK}, the light client"
            " stops at that fork, because gloas_epoch is not set"
        )
        yield odd(
            check, said, f"add the fork to forks and set gloas_epoch in [light_client.{chain}]"
        )
    else:
        yield fine(check, f"a fork follows on {day}; headers are known up to {codec.NEWEST_FORK}")


Call = Callable[..., Awaitable[Any]]


async def _read(call: Call, at: bytes, name: str, function: str, *args: object) -> tuple[Any, ...]:
    data = "0x" + encode_call(name, function, *args).hex()
    raw = await call("eth_call", {"to": to_checksum_address(at), "data": data}, "latest")
    return decode_result(name, function, bytes.fromhex(raw[2:]))


async def _newest_vault(call: Call, at: bytes, code: bytes) -> bytes:
    """Return the code of the last vault in the line of successors whose delay has passed."""
    seen = {at}
    while (release_of("Vault", code) or 0) >= 2:  # version 1 cannot have a successor
        successor, ready, _ = await _read(call, at, "Vault", "successor")
        at = bytes.fromhex(successor[2:])
        if not 0 < ready <= time.time() or at in seen:
            break
        seen.add(at)
        code = bytes.fromhex((await call("eth_getCode", successor, "latest"))[2:])
    return code


async def _contents(
    spec: NetworkSpec,
    chain: ChainSpec,
    mine: Keys | None,
    lanes: Sequence[SenderRole],
    live: bool,
    running: bool,
    call: Call,
) -> list[Finding]:
    codes = {
        name: bytes.fromhex((await call("eth_getCode", to_checksum_address(at), "latest"))[2:])
        for name, at in chain.contracts
    }
    sizes = {name: len(code) for name, code in codes.items()}
    found = [contracts(chain.id, sizes)] if chain.contracts else []
    if chain.contract("Vault") is not None and sizes["Vault"]:
        codes["Vault"] = await _newest_vault(call, chain.vault, codes["Vault"])
    if codes:
        head = await call("eth_getBlockByNumber", "latest", False)
        found += check_releases(chain.id, codes, AMSTERDAM_FIELD in head)
    at = chain.contract("Breaker")
    if at is not None and sizes["Breaker"]:
        levels = {}
        for action in Action:
            (levels[action],) = await _read(call, at, "Breaker", "level", EVERYWHERE, int(action))
        (paused,) = await _read(call, at, "Breaker", "paused", EVERYWHERE)
        found.append(breakers(chain.id, levels, paused))
    if chain.id == spec.hub and sizes.get("Bonds") and sizes.get("Committee"):
        found += await seat_cost(spec, partial(_read, call))
    if mine is None:
        return found
    price = int(await call("eth_gasPrice"), 16)
    for lane in lanes:
        address = account_of(mine, lane)
        who = to_checksum_address(address)
        balance = int(await call("eth_getBalance", who, "latest"), 16)
        found.append(gas(chain.id, lane.value, address, balance, price, live))
        mined, pending = [
            int(await call("eth_getTransactionCount", who, tag), 16)
            for tag in ("latest", "pending")
        ]
        waiting = nonces(chain.id, lane.value, mined, pending, running)
        found += [waiting] if waiting is not None else []
    bonds = chain.contract("Bonds")
    if chain.id == spec.hub and bonds is not None and sizes["Bonds"]:
        ((amount, _, _, _, status),) = await _read(call, bonds, "Bonds", "stake", mine.address)
        least = (await _read(call, bonds, "Bonds", "parameters"))[0]
        found.append(bond(BondStatus(status), amount, least))
    return found
