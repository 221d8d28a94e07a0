"""`keeper doctor`: check each chain's endpoints, contracts, bond and gas.

every endpoint ─▶ Sample ─┬▶ reachable, right chain, fast?       graded individually
                          └▶ same hash at a common height, lag?  graded together
fastest endpoint ─▶ code, bond, balances, nonces, breaker

The breaker is the circuit breaker contract. Amsterdam and Gloas are the execution and consensus
parts of one Ethereum fork.
"""

import math
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from statistics import median_low
from typing import Any

import trio
from eth_abi.exceptions import DecodingError
from eth_utils.address import to_checksum_address

from keeper.bridges.known import chain_name
from keeper.chain.evm import codec
from keeper.chain.evm.connect import with_chain
from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.provider_limits import NEEDS_COOLDOWN
from keeper.chain.rpc import RpcError
from keeper.common.endpoint_url import redact_url
from keeper.common.errors import FlowkeeperError, RemoteFault
from keeper.common.units import ChainId
from keeper.contracts import decode_result, encode_call
from keeper.contracts.records.bonds import BondStatus
from keeper.contracts.releases import release_of
from keeper.guard.wiring import roles_of
from keeper.margin.breaker import GLOBAL_SCOPE, BreakerLevel, RestrictedAction
from keeper.node.doctor.feeds import check_feeds
from keeper.node.doctor.finding import Finding, RpcCall, failure, ok, warning
from keeper.node.doctor.pinned_call import check_pinned_call
from keeper.node.doctor.releases import check_releases
from keeper.node.doctor.seats import seat_cost
from keeper.node.epoch.waits import date_text
from keeper.node.monitoring.gas_balance import MIN_TRANSACTIONS
from keeper.node.posted_bonds import Bonds, posted_bonds
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.transactions.accounts import ACCOUNT_NAMES, account_of
from keeper.transactions.ledger import stored_gas_estimates
from keeper.transactions.request import SenderRole

SLOW_S = 1.0
"""Two consensus time steps: with an endpoint this slow, a member reports every block late."""
MAX_LAG = 5
"""The maximum difference in height between the endpoints of one chain."""
POSTED_BONDS_S = 30.0
"""The time limit for the logs since the deployment, which can take hours on a free plan."""

_MALFORMED = (TypeError, ValueError, KeyError)
"""The errors that parsing a malformed response can raise."""


@dataclass(frozen=True, slots=True)
class EndpointSample:
    """One endpoint's response. `error` holds the error if it did not respond."""

    url: str
    latency_s: float = math.inf
    chain: int = 0
    number: int = 0
    timestamp: int = 0
    error: str = ""


def endpoints(chain: ChainId, samples: Sequence[EndpointSample]) -> list[Finding]:
    """Grade each endpoint of one chain."""
    check, findings = f"chain_{chain}", []
    for sample in samples:
        name = redact_url(sample.url)
        remedy = f"check its URL and its provider, or replace it in [chains.{chain}]"
        if not sample.error and sample.chain != chain:
            remedy = f"replace it in [chains.{chain}] with an endpoint of {chain_name(chain)}"
            findings.append(
                failure(check, f"{name} serves chain {sample.chain}, not {chain}", remedy)
            )
        elif sample.error:
            findings.append(failure(check, f"{name} does not answer: {sample.error}", remedy))
        elif sample.latency_s > SLOW_S:
            text = f"{name} takes {sample.latency_s:.1f} s for an answer"
            findings.append(warning(check, text, "use a closer endpoint"))
        else:
            text = f"{name}: block {sample.number}, {sample.latency_s * 1000:.0f} ms"
            findings.append(ok(check, text))
    return findings


def compare_endpoints(
    chain: ChainId,
    hashes: Mapping[str, str],
    samples: Sequence[EndpointSample],
    proven: bool = False,
) -> Finding:
    """Compare the endpoints of one chain with each other.

    Args:
        chain: its id.
        hashes: endpoint → hash of one block that all should have.
        samples: the responses of the endpoints that answered.
        proven: whether a light client is configured for the chain.
    """
    check = f"chain_{chain}_agreement"
    if len(hashes) < 2 and proven:
        return ok(check, "there is one endpoint, and the light client verifies its finality")
    if len(hashes) < 2:
        return warning(
            check,
            "finality depends on a single endpoint",
            f"add two endpoints of other providers to [chains.{chain}], or a"
            f" [light_client.{chain}]",
        )
    if len(set(hashes.values())) > 1:
        rows = "; ".join(
            f"{redact_url(url)}: {block_hash[:12]}…" for url, block_hash in hashes.items()
        )
        return failure(
            check,
            f"endpoints disagree on a block: {rows}",
            "find out which one is wrong, and remove it",
        )
    lowest, highest = (f(samples, key=lambda sample: sample.number) for f in (min, max))
    lag = highest.number - lowest.number
    if lag > MAX_LAG:
        return warning(
            check, f"{redact_url(lowest.url)} lags {lag} blocks behind", "use another endpoint"
        )
    return ok(check, f"{len(hashes)} endpoints agree, at most {lag} blocks apart")


def contracts(chain: ChainId, sizes: Mapping[str, int]) -> Finding:
    """Check that every contract in network.json has code."""
    absent = sorted(name for name, size in sizes.items() if size == 0)
    if absent:
        return failure(
            f"chain_{chain}_contracts",
            f"there is no code at {', '.join(absent)}",
            "copy network.json again, or fix the endpoint: it may serve another network",
        )
    return ok(f"chain_{chain}_contracts", f"{len(sizes)} contracts")


def breakers(chain: ChainId, levels: Mapping[RestrictedAction, int], paused: bool) -> Finding:
    """Report the chain-wide restrictions of the breaker."""
    restrictions = [
        f"{action.name.lower()} {BreakerLevel(level).name.lower()}"
        for action, level in sorted(levels.items())
        if 0 < level <= BreakerLevel.CURSED
    ]
    text = "; ".join((["paused by governance"] if paused else []) + restrictions)
    if text:
        return warning(f"chain_{chain}_breaker", text, "see why: keeper breaker list HOME/tick")
    return ok(f"chain_{chain}_breaker", "no action is restricted")


def gas(
    chain: ChainId,
    role: str,
    address: bytes,
    balance: int,
    price: int,
    live: bool,
    units: int,
) -> Finding:
    """Check that an account can pay for its transactions of `units` gas each."""
    check, cost = f"chain_{chain}_gas", max(1, price * units)
    text = f"{role} 0x{address.hex()} can pay for {balance // cost} transactions"
    remedy = f"send the native token on {chain_name(chain)} to {to_checksum_address(address)}"
    if balance < cost:
        return (failure if live else warning)(check, text, remedy)
    return warning(check, text, remedy) if balance < MIN_TRANSACTIONS * cost else ok(check, text)


def nonces(chain: ChainId, role: str, mined: int, pending: int, running: bool) -> Finding | None:
    """Report transactions of an earlier run that are still pending; None if there are none."""
    if pending <= mined or running:
        return None
    return warning(
        f"chain_{chain}_nonces",
        f"{pending - mined} transactions of {role} wait to be mined",
        "start the node, which resumes them; keeper tx list shows them",
    )


def bond(status: BondStatus, amount: int, minimum: int, until: int = 0) -> Finding:
    """Check the keeper's bond on the hub; `until` is the end of unbonding."""
    match status:
        case BondStatus.ACTIVE if amount >= minimum:
            return ok("bond", f"{amount / 10**18:g} at stake")
        case BondStatus.ACTIVE:
            return warning(
                "bond",
                f"{amount / 10**18:g} at stake, below the minimum {minimum / 10**18:g}",
                "keeper bond post",
            )
        case BondStatus.NONE:
            return warning("bond", "no bond: this node can only follow", "keeper bond join")
        case BondStatus.LEAVING:
            return warning(
                "bond",
                f"this keeper is leaving; its bond is unbonding until {date_text(until)}",
                "keep it running while it is a member; after that date: keeper bond withdraw",
            )
        case BondStatus.JAILED:
            return warning("bond", "the hub jailed this keeper for no-shows", "keeper bond unjail")
        case BondStatus.TOMBSTONED:
            return failure(
                "bond",
                "this keeper equivocated and is permanently banned",
                "run `keeper init` in a new directory",
            )


@dataclass(slots=True)
class ChainFindings:
    """Findings about chains, and the newest timestamp of each that answered."""

    findings: list[Finding] = field(default_factory=list)
    head_timestamps: list[int] = field(default_factory=list)


async def examine(
    settings: Config, spec: NetworkSpec, keys: Keys | None, running: bool, rpc: RpcCall
) -> ChainFindings:
    """Check all chains concurrently."""
    findings = ChainFindings()
    parts: dict[ChainId, ChainFindings] = {}

    async def check(chain: ChainSpec) -> None:
        parts[chain.id] = await _check_chain(settings, spec, chain, keys, running, rpc)

    async with trio.open_nursery() as nursery:
        for chain in spec.chains:
            nursery.start_soon(check, chain)
    for _, part in sorted(parts.items()):
        findings.findings += part.findings
        findings.head_timestamps += part.head_timestamps
    return findings


async def _check_chain(
    settings: Config,
    spec: NetworkSpec,
    chain: ChainSpec,
    keys: Keys | None,
    running: bool,
    rpc: RpcCall,
) -> ChainFindings:
    if chain.ledger:
        from keeper.node.doctor.bitcoin import check_daemons  # loaded only for UTXO chains

        return ChainFindings(await check_daemons(chain, settings.endpoints.get(chain.id, ()), rpc))
    samples: dict[str, EndpointSample] = {}

    async def sample(url: str) -> None:
        samples[url] = await _sample(url, rpc)

    async with trio.open_nursery() as nursery:
        for url in settings.endpoints.get(chain.id, ()):
            nursery.start_soon(sample, url)
    ordered = [samples[url] for url in settings.endpoints.get(chain.id, ())]
    findings = ChainFindings(endpoints(chain.id, ordered))
    responding = [sample for sample in ordered if not sample.error and sample.chain == chain.id]
    if not responding:
        return findings
    findings.head_timestamps.append(median_low(endpoint.timestamp for endpoint in responding))
    best = min(responding, key=lambda endpoint: endpoint.latency_s).url

    async def call(method: str, *params: Any) -> Any:
        return await rpc(best, method, params)

    try:
        client, hashes = settings.light_client.get(chain.id), await _hashes(responding, rpc)
        findings.findings.append(
            compare_endpoints(chain.id, hashes, responding, proven=client is not None)
        )
        max_age_s = _max_state_age(spec)
        before_gloas = client is not None and client.gloas_epoch < 0
        findings.findings += await _check_finality_and_forks(
            chain.id, responding, max_age_s, before_gloas, rpc
        )
        findings.findings += await _check_log_history(chain, responding, rpc)
        roles = tuple(SenderRole) if chain.contracts else roles_of(settings, chain.id)
        live = settings.node.mode == "live"
        posted = partial(with_chain, (best,), chain.id, partial(posted_bonds, spec=spec))
        estimates = stored_gas_estimates(settings.store_file)
        findings.findings += await _check_contracts_and_accounts(
            spec, chain, keys, roles, live, running, call, estimates, posted
        )
    except (FlowkeeperError, DecodingError, ArithmeticError, *_MALFORMED) as error:
        text = f"{redact_url(best)} returned a malformed response: {type(error).__name__} {error}"
        remedy = "use another endpoint"
        if _is_provider_limit(error):
            text = f"the remaining checks were skipped, because a provider refuses: {error}"
            remedy = "check the provider's plan and key, or use another endpoint"
        findings.findings.append(failure(f"chain_{chain.id}", text, remedy))
    return findings


def _is_provider_limit(error: Exception) -> bool:
    """Return whether an error concerns the provider's plan, and not the request."""
    return isinstance(error, RpcError) and error.refusal in NEEDS_COOLDOWN


async def _sample(url: str, rpc: RpcCall) -> EndpointSample:
    start = trio.current_time()
    try:
        number = int(await rpc(url, "eth_chainId", ()), 16)
        took = trio.current_time() - start
        block = await rpc(url, "eth_getBlockByNumber", ("latest", False))
        return EndpointSample(
            url, took, number, int(block["number"], 16), int(block["timestamp"], 16)
        )
    except RemoteFault as fault:
        return EndpointSample(url, error=str(fault))
    except _MALFORMED as error:
        return EndpointSample(
            url, error=f"the response is not that of an EVM chain ({type(error).__name__})"
        )


async def _hashes(responding: Sequence[EndpointSample], rpc: RpcCall) -> dict[str, str]:
    common = max(0, min(endpoint.number for endpoint in responding) - 1)
    hashes = {}
    for endpoint in responding:
        block = await rpc(endpoint.url, "eth_getBlockByNumber", (hex(common), False))
        hashes[endpoint.url] = str(block["hash"])
    return hashes


def _max_state_age(spec: NetworkSpec) -> int:
    """Return the age in seconds at which the network treats state as stale; 0 if not set."""
    if not spec.parameters:
        return 0
    return Parameters.decode(spec.parameters).breakers.state_soft_age_s


def finality(chain: ChainId, name: str, lag_s: int, oldest_s: int) -> Finding:
    """Check that a chain finalizes blocks fast enough for its network."""
    check, text = f"chain_{chain}_final", f"{name}: blocks are final after {lag_s} s"
    if 0 < oldest_s < lag_s:
        text += f", and the network treats state as stale after {oldest_s} s"
        return failure(
            check, text, "ask the network's governance to raise the parameter state_soft_age_s"
        )
    return ok(check, text)


async def _check_log_history(
    chain: ChainSpec, responding: Sequence[EndpointSample], rpc: RpcCall
) -> list[Finding]:
    """Check that the logs since the contracts' first block can be read."""
    addresses = [to_checksum_address(at) for _, at in chain.contracts]
    first = hex(chain.start_block)
    query = {"address": addresses, "fromBlock": first, "toBlock": first}
    findings = []
    for endpoint in responding if addresses else ():
        try:
            await rpc(endpoint.url, "eth_getLogs", (query,))
        except RemoteFault as fault:
            if _is_provider_limit(fault):
                raise
            text = (
                f"{redact_url(endpoint.url)} is at block {endpoint.number}, but has no logs of"
                f" block {chain.start_block}, where the contracts were deployed: {fault}"
            )
            findings.append(
                failure(f"chain_{chain.id}_history", text, "use an endpoint that keeps all logs")
            )
    return findings


async def _check_finality_and_forks(
    chain: ChainId,
    responding: Sequence[EndpointSample],
    oldest_s: int,
    before_gloas: bool,
    rpc: RpcCall,
) -> list[Finding]:
    """Check the next fork, block finality, and state proofs of finalized blocks."""
    findings = []
    for endpoint in responding:
        name = redact_url(endpoint.url)
        findings += await check_pinned_call(chain, endpoint.url, rpc)
        final = await rpc(endpoint.url, "eth_getBlockByNumber", ("finalized", False))
        if final is None:
            text = f"{name} reports no finalized block"
            findings.append(failure(f"chain_{chain}_final", text, "use another endpoint, or wait"))
            continue
        lag = endpoint.timestamp - int(final["timestamp"], 16)
        findings.append(finality(chain, name, lag, oldest_s))
        try:
            await rpc(endpoint.url, "eth_getProof", ("0x" + "00" * 20, [], final["number"]))
        except RemoteFault as fault:
            findings.append(no_state_proofs(chain, name, str(fault)))
    head = await rpc(responding[0].url, "eth_getBlockByNumber", ("latest", False))
    try:
        config = await rpc(responding[0].url, "eth_config", ())
    except RemoteFault:
        config = None  # older nodes lack eth_config (EIP-7910)
    return [*findings, *forks(chain, head, config, before_gloas)]


def no_state_proofs(chain: ChainId, name: str, reason: str) -> Finding:
    """Report that an endpoint has no state proofs, so an index cannot be verified against it."""
    return warning(
        f"chain_{chain}_proofs",
        f"{name} serves no state proofs for finalized blocks: {reason}",
        "reth: --rpc.eth-proof-window 100000; or use an endpoint with archive state",
    )


def forks(chain: ChainId, head: Any, config: Any, before_gloas: bool) -> Iterator[Finding]:
    """Check that this release can parse the chain's headers, now and after the next fork."""
    check, newer = f"chain_{chain}_fork", "install a newer release before"
    try:
        codec.header(chain, head)
    except ValueError as error:
        text = f"this release cannot parse its latest header ({error})"
        yield failure(check, text, "install a newer release")
        return
    following = config.get("next") if isinstance(config, dict) else None
    if not isinstance(following, dict):
        return
    day = datetime.fromtimestamp(int(following["activationTime"]), UTC).date()
    if codec.NEWEST_FIELD in head:
        text = f"a fork follows on {day}, after {codec.NEWEST_FORK}, the newest known one"
        yield warning(check, text, newer)
    elif before_gloas:
        text = (
            f"a fork follows on {day}: if it is {codec.NEWEST_FORK}, the light client"
            " stops at that fork, because gloas_epoch is not set"
        )
        yield warning(
            check, text, f"add the fork to forks and set gloas_epoch in [light_client.{chain}]"
        )
    else:
        yield ok(check, f"a fork follows on {day}; headers are known up to {codec.NEWEST_FORK}")


Call = Callable[..., Awaitable[Any]]


async def _read(
    call: Call, contract: bytes, name: str, function: str, *args: object
) -> tuple[Any, ...]:
    data = "0x" + encode_call(name, function, *args).hex()
    raw = await call("eth_call", {"to": to_checksum_address(contract), "data": data}, "latest")
    return decode_result(name, function, bytes.fromhex(raw[2:]))


async def _newest_vault(call: Call, vault: bytes, code: bytes, now_s: int) -> bytes:
    """Return the code of the last vault in the line of successors whose delay has passed."""
    visited = {vault}
    while (release_of("Vault", code) or 0) >= 2:  # version 1 cannot have a successor
        successor, ready, _ = await _read(call, vault, "Vault", "successor")
        vault = bytes.fromhex(successor[2:])
        if not 0 < ready <= now_s or vault in visited:
            break
        visited.add(vault)
        code = bytes.fromhex((await call("eth_getCode", successor, "latest"))[2:])
    return code


async def _check_contracts_and_accounts(
    spec: NetworkSpec,
    chain: ChainSpec,
    keys: Keys | None,
    roles: Sequence[SenderRole],
    live: bool,
    running: bool,
    call: Call,
    estimates: GasEstimates,
    posted: Callable[[], Awaitable[Bonds]],
) -> list[Finding]:
    codes = {
        name: bytes.fromhex(
            (await call("eth_getCode", to_checksum_address(contract), "latest"))[2:]
        )
        for name, contract in chain.contracts
    }
    sizes = {name: len(code) for name, code in codes.items()}
    findings = [contracts(chain.id, sizes)] if chain.contracts else []
    head = dict(await call("eth_getBlockByNumber", "latest", False))
    if chain.contract("Vault") is not None and sizes["Vault"]:
        now_s = int(head["timestamp"], 16)
        codes["Vault"] = await _newest_vault(call, chain.vault, codes["Vault"], now_s)
    amsterdam = codec.is_amsterdam(head)
    findings += check_releases(chain.id, codes, amsterdam)
    contract = chain.contract("Breaker")
    if contract is not None and sizes["Breaker"]:
        levels = {}
        for action in RestrictedAction:
            (levels[action],) = await _read(
                call, contract, "Breaker", "level", GLOBAL_SCOPE, int(action)
            )
        (paused,) = await _read(call, contract, "Breaker", "paused", GLOBAL_SCOPE)
        findings.append(breakers(chain.id, levels, paused))
    if chain.contracts:
        findings += await check_feeds(spec, chain, partial(_read, call))
    if chain.id == spec.hub and sizes.get("Bonds") and sizes.get("Committee"):
        findings += await seat_cost(spec, partial(_read, call), posted, POSTED_BONDS_S)
    if keys is None:
        return findings
    estimates.observe(chain.id, amsterdam)
    price, units = int(await call("eth_gasPrice"), 16), estimates.largest(chain.id)
    for role in roles:
        address, name = account_of(keys, role), ACCOUNT_NAMES[role]
        if role is SenderRole.SETTLEMENT and chain.contracts:
            name = role.value  # as in `init` and `status`: a member settles with it
        checksummed = to_checksum_address(address)
        balance = int(await call("eth_getBalance", checksummed, "latest"), 16)
        findings.append(gas(chain.id, name, address, balance, price, live, units))
        mined, pending = [
            int(await call("eth_getTransactionCount", checksummed, tag), 16)
            for tag in ("latest", "pending")
        ]
        waiting = nonces(chain.id, name, mined, pending, running)
        findings += [waiting] if waiting is not None else []
    bonds = chain.contract("Bonds")
    if chain.id == spec.hub and bonds is not None and sizes["Bonds"]:
        ((amount, _, until, _, status),) = await _read(call, bonds, "Bonds", "stake", keys.address)
        minimum = (await _read(call, bonds, "Bonds", "parameters"))[0]
        findings.append(bond(BondStatus(status), amount, minimum, until))
    return findings
