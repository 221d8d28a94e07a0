"""`keeper doctor`: check a chain's RPC endpoints.

every endpoint ─▶ EndpointSample ─┬▶ reachable, right chain, fast?        graded individually
                                  ├▶ same hash at a common height, lag?   graded together
                                  └▶ finality, state proofs, old logs, the next hard fork

Gloas is the consensus part of Ethereum's Amsterdam hard fork. A light client can pass it only if
its setting `gloas_epoch` is set.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import trio
from eth_utils.address import to_checksum_address

from keeper.bridges.known import chain_name
from keeper.chain.endpoints import was_refused
from keeper.chain.evm import codec
from keeper.chain.evm.headers import UNVERIFIED
from keeper.chain.evm.latest import LAG_S
from keeper.chain.head_age import HeadClock
from keeper.chain.identity import WrongChain
from keeper.chain.provider_limits import NEEDS_COOLDOWN, EndpointRefusal
from keeper.chain.rpc import RpcError
from keeper.common.chains.facts import BEACON_CHAINS
from keeper.common.endpoint_url import redact_url
from keeper.common.errors import RemoteFault
from keeper.common.units import ChainId
from keeper.node.doctor.finding import Finding, RpcCall, failure, ok, warning
from keeper.settings.network import ChainSpec

SLOW_RESPONSE_S = 1.0
"""Two consensus time steps: with an endpoint this slow, a member reports every block late."""
PARSE_ERRORS = (TypeError, ValueError, KeyError)
"""The errors that parsing a malformed response can raise."""
_EMPTY_CALL = {"to": "0x" + "00" * 20, "data": "0x"}


@dataclass(frozen=True, slots=True)
class EndpointSample:
    """One endpoint's response. `error` holds the error if it did not respond."""

    url: str
    latency_s: float = math.inf
    chain: int = 0
    number: int = 0
    timestamp: int = 0
    error: str = ""


async def sample_endpoint(url: str, rpc: RpcCall) -> EndpointSample:
    """Read an endpoint's chain id and latest block, and measure its latency."""
    start = trio.current_time()
    try:
        chain = int(await rpc(url, "eth_chainId", ()), 16)
        latency_s = trio.current_time() - start
        block = await rpc(url, "eth_getBlockByNumber", ("latest", False))
        return EndpointSample(
            url, latency_s, chain, int(block["number"], 16), int(block["timestamp"], 16)
        )
    except WrongChain as fault:
        return EndpointSample(url, chain=fault.served)
    except RemoteFault as fault:
        return EndpointSample(url, error=fault.detail or fault.reason.value)
    except PARSE_ERRORS as error:
        return EndpointSample(
            url, error=f"the response is not that of an EVM chain ({type(error).__name__})"
        )


def grade_endpoints(chain: ChainId, samples: Sequence[EndpointSample]) -> list[Finding]:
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
        elif sample.latency_s > SLOW_RESPONSE_S:
            text = f"{name} takes {sample.latency_s:.1f} s for an answer"
            findings.append(warning(check, text, "use a closer endpoint"))
        else:
            text = f"{name}: block {sample.number}, {sample.latency_s * 1000:.0f} ms"
            findings.append(ok(check, text))
    return findings


def grade_ages(chain: ChainId, responding: Sequence[EndpointSample], now: float) -> list[Finding]:
    """Report each endpoint whose newest block is stale; a failure if that holds for all."""
    causes = {
        sample.url: cause
        for sample in responding
        if (cause := HeadClock(chain).observe(sample.number, sample.timestamp, 0.0, now).stale)
    }
    grade = failure if len(causes) == len(responding) else warning
    remedy = f"check this machine's clock, or replace the endpoint in [chains.{chain}]"
    return [
        grade(f"chain_{chain}_age", f"{redact_url(url)}: {cause}", remedy)
        for url, cause in causes.items()
    ]


async def common_block_hashes(responding: Sequence[EndpointSample], rpc: RpcCall) -> dict[str, str]:
    """Return each endpoint's hash of a block at a height that all of them have reached."""
    common = max(0, min(endpoint.number for endpoint in responding) - 1)
    hashes = {}
    for endpoint in responding:
        block = await rpc(endpoint.url, "eth_getBlockByNumber", (hex(common), False))
        hashes[endpoint.url] = str(block["hash"])
    return hashes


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
        remedy = f"add two endpoints of other providers to [chains.{chain}]"
        if chain in BEACON_CHAINS:
            remedy += f", or a [light_client.{chain}]"
        return warning(check, "finality depends on a single endpoint", remedy)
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
    lag, lag_s = highest.number - lowest.number, highest.timestamp - lowest.timestamp
    if lag_s > LAG_S:
        text = f"{redact_url(lowest.url)} lags {lag} blocks ({lag_s} s) behind"
        return warning(check, text, "use another endpoint")
    return ok(check, f"{len(hashes)} endpoints agree, at most {lag} blocks apart")


def is_provider_limit(error: Exception) -> bool:
    """Return whether an error concerns the provider's plan, and not the request."""
    return isinstance(error, RpcError) and error.refusal in NEEDS_COOLDOWN


async def check_log_history(
    chain: ChainSpec, responding: Sequence[EndpointSample], rpc: RpcCall, *, is_needed: bool
) -> list[Finding]:
    """Check that the logs since the contracts' first block can be read.

    Unless they are needed, recent logs suffice, because peers supply the index.
    """
    addresses = [to_checksum_address(at) for _, at in chain.contracts]
    first = hex(chain.start_block)
    query = {"address": addresses, "fromBlock": first, "toBlock": first}
    findings = []
    for endpoint in responding if addresses else ():
        try:
            await rpc(endpoint.url, "eth_getLogs", (query,))
        except RemoteFault as fault:
            if is_provider_limit(fault):
                raise
            text = (
                f"{redact_url(endpoint.url)} is at block {endpoint.number}, but has no logs of"
                f" block {chain.start_block}, where the contracts were deployed: {fault}"
            )
            grade, remedy = failure, "use an endpoint that keeps all logs"
            if not is_needed and await _has_recent_logs(endpoint, addresses, rpc):
                grade = warning
                remedy += " for `keeper network verify`"
            findings.append(grade(f"chain_{chain.id}_history", text, remedy))
    return findings


async def _has_recent_logs(
    endpoint: EndpointSample, addresses: Sequence[str], rpc: RpcCall
) -> bool:
    block = hex(endpoint.number)
    query = {"address": addresses, "fromBlock": block, "toBlock": block}
    try:
        await rpc(endpoint.url, "eth_getLogs", (query,))
    except RemoteFault:
        return False
    return True


async def check_finality_and_forks(
    chain: ChainId,
    responding: Sequence[EndpointSample],
    max_state_age_s: int,
    gloas_epoch_missing: bool,
    rpc: RpcCall,
    *,
    must_verify: bool,
) -> list[Finding]:
    """Check the next fork, block finality, state proofs and receipts."""
    findings = []
    for endpoint in responding:
        name = redact_url(endpoint.url)
        findings += await check_pinned_call(chain, endpoint.url, rpc)  # `eth_call` at a block hash
        final = await rpc(endpoint.url, "eth_getBlockByNumber", ("finalized", False))
        if final is None:
            text = f"{name} reports no finalized block"
            findings.append(failure(f"chain_{chain}_final", text, "use another endpoint, or wait"))
            continue
        # The sample's head is too old if an outage was waited out since.
        latest = await rpc(endpoint.url, "eth_getBlockByNumber", ("latest", False))
        lag = int(latest["timestamp"], 16) - int(final["timestamp"], 16)
        findings.append(grade_finality(chain, name, lag, max_state_age_s))
        try:
            await rpc(endpoint.url, "eth_getProof", ("0x" + "00" * 20, [], "latest"))
        except RemoteFault as fault:
            findings.append(_no_state_proofs(chain, name, str(fault)))
        findings += await check_transaction_index(chain, endpoint.url, rpc)
    head = await rpc(responding[0].url, "eth_getBlockByNumber", ("latest", False))
    try:
        config = await rpc(responding[0].url, "eth_config", ())
    except RemoteFault:
        config = None  # older nodes lack eth_config (EIP-7910)
    return [*findings, *grade_forks(chain, head, config, gloas_epoch_missing, must_verify)]


async def check_transaction_index(chain: ChainId, url: str, rpc: RpcCall) -> list[Finding]:
    """Report a node that cannot yet tell that a transaction is not mined."""
    try:
        await rpc(url, "eth_getTransactionReceipt", ("0x" + "00" * 31 + "01",))
    except RemoteFault as fault:
        text = f"{redact_url(url)} cannot look up every receipt: {fault.detail}"
        is_indexing = was_refused(fault, EndpointRefusal.INDEXING)
        remedy = "wait until it has finished, or " if is_indexing else ""
        return [warning(f"chain_{chain}_receipts", text, remedy + "use another endpoint")]
    return []


def grade_finality(chain: ChainId, name: str, lag_s: int, max_state_age_s: int) -> Finding:
    """Check that blocks are final before the network treats them as stale (0: never)."""
    check, text = f"chain_{chain}_final", f"{name}: blocks are final after {lag_s} s"
    if 0 < max_state_age_s < lag_s:
        text += f", and the network treats state as stale after {max_state_age_s} s"
        return failure(
            check, text, "ask the network's governance to raise the parameter state_soft_age_s"
        )
    return ok(check, text)


def _no_state_proofs(chain: ChainId, name: str, reason: str) -> Finding:
    """Report an endpoint without state proofs, which are needed to verify the event index."""
    return warning(
        f"chain_{chain}_proofs",
        f"{name} serves no state proofs: {reason}",
        "use an endpoint that serves eth_getProof",
    )


def grade_forks(
    chain: ChainId, head: Any, config: Any, gloas_epoch_missing: bool, must_verify: bool = True
) -> Iterator[Finding]:
    """Check that this release can parse the chain's headers, now and after the next fork.

    `head` is the latest block, and `config` the result of `eth_config`, or None. `must_verify` is
    false for a standalone keeper without a light client, which works with an unknown layout.
    """
    check, newer = f"chain_{chain}_fork", "install a newer release before"
    try:
        codec.header(chain, head)
    except ValueError as error:
        if not must_verify:
            codec.header(chain, head, verify=False)  # a malformed response still raises
            yield warning(check, UNVERIFIED, "install a newer release")
            return
        text = f"this release cannot parse its latest header ({error})"
        yield failure(check, text, "install a newer release")
        return
    following = config.get("next") if isinstance(config, dict) else None
    if not isinstance(following, dict):
        return
    day = datetime.fromtimestamp(int(following["activationTime"]), UTC).date()
    if codec.NEWEST_FIELD in head:  # the newest fork that this release knows is active already
        text = f"a fork follows on {day}, after {codec.NEWEST_FORK}, the newest known one"
        yield warning(check, text, newer)
    elif gloas_epoch_missing:
        text = (
            f"a fork follows on {day}: if it is {codec.NEWEST_FORK}, the light client"
            " stops at that fork, because gloas_epoch is not set"
        )
        yield warning(
            check, text, f"add the fork to forks and set gloas_epoch in [light_client.{chain}]"
        )
    else:
        yield ok(check, f"a fork follows on {day}; headers are known up to {codec.NEWEST_FORK}")


async def check_pinned_call(chain: ChainId, url: str, rpc: RpcCall) -> list[Finding]:
    """Return a finding if the endpoint refuses a call at a recent block's hash (EIP-1898)."""
    head = await rpc(url, "eth_getBlockByNumber", ("latest", False))
    # The parent has reached every node behind a load balancer. The genesis block has no parent.
    block_hash = head["parentHash"] if int(head["number"], 16) else head["hash"]
    try:
        await rpc(
            url, "eth_call", (_EMPTY_CALL, {"blockHash": block_hash, "requireCanonical": True})
        )
    except RemoteFault as fault:
        if isinstance(fault, RpcError) and fault.refusal in NEEDS_COOLDOWN:
            raise  # a quota or a refused key says nothing about this feature
        message = f"{redact_url(url)} cannot run eth_call at a block hash: {fault.detail}"
        return [failure(f"chain_{chain}_calls", message, "use an endpoint that supports EIP-1898")]
    return []
