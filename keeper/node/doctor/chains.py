"""`keeper doctor`: run the checks of every chain concurrently.

every endpoint ───▶ endpoints.py: latency, quorum, finality, logs
fastest endpoint ─┬▶ in a network: code, circuit breaker, price feeds, bond
                  └▶ accounts.py: gas balances, pending transactions
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from statistics import median_low
from typing import Any, Protocol

import trio
from eth_abi.exceptions import DecodingError

from keeper.chain.evm import codec
from keeper.common.endpoint_url import redact_url
from keeper.common.errors import FlowkeeperError, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.node.doctor import endpoints
from keeper.node.doctor.accounts import check_accounts
from keeper.node.doctor.finding import EndpointCall, Finding, RpcCall, failure
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.transactions.ledger import stored_gas_estimates
from keeper.transactions.request import SenderRole


@dataclass(slots=True)
class ChainFindings:
    """Findings about chains, and the newest timestamp of each that answered."""

    findings: list[Finding] = field(default_factory=list)
    head_timestamps: list[int] = field(default_factory=list)
    sampled_at: float = 0.0
    """The local time at which the last of them was read. The checks can end a minute later."""


class NetworkChecks(Protocol):
    """The checks of a chain that apply only in a network."""

    async def daemons(self, chain: ChainSpec, urls: Sequence[str], rpc: RpcCall) -> list[Finding]:
        """Check the daemons of a Bitcoin-family chain."""
        ...

    async def contracts(
        self,
        chain: ChainSpec,
        url: str,
        head: dict[str, Any],
        keys: Keys | None,
        call: EndpointCall,
    ) -> list[Finding]:
        """Check the network's contracts through the endpoint at `url`."""
        ...


async def examine(
    settings: Config,
    spec: NetworkSpec,
    keys: Keys | None,
    running: bool,
    rpc: RpcCall,
    network: NetworkChecks | None = None,
    roles: Callable[[ChainId], Sequence[SenderRole]] = lambda _: tuple(SenderRole),
) -> ChainFindings:
    """Check all chains.

    `running` is whether the keeper is running now. `roles` names the accounts that it sends from on
    a chain without the network's contracts.
    """
    findings = ChainFindings()
    parts: dict[ChainId, ChainFindings] = {}

    async def check(chain: ChainSpec) -> None:
        senders = tuple(SenderRole) if chain.contracts else roles(chain.id)
        parts[chain.id] = await _check_chain(
            settings, spec, chain, keys, running, rpc, network, senders
        )

    async with trio.open_nursery() as nursery:
        for chain in spec.chains:
            nursery.start_soon(check, chain)
    for _, part in sorted(parts.items()):
        findings.findings += part.findings
        findings.head_timestamps += part.head_timestamps
        findings.sampled_at = max(findings.sampled_at, part.sampled_at)
    return findings


async def _check_chain(
    settings: Config,
    spec: NetworkSpec,
    chain: ChainSpec,
    keys: Keys | None,
    running: bool,
    rpc: RpcCall,
    network: NetworkChecks | None,
    senders: Sequence[SenderRole],
) -> ChainFindings:
    if network is not None and chain.ledger:  # a Bitcoin-family chain
        return ChainFindings(
            await network.daemons(chain, settings.endpoints.get(chain.id, ()), rpc)
        )
    samples: dict[str, endpoints.EndpointSample] = {}

    async def sample(url: str) -> None:
        samples[url] = await endpoints.sample_endpoint(url, rpc)

    async with trio.open_nursery() as nursery:
        for url in settings.endpoints.get(chain.id, ()):
            nursery.start_soon(sample, url)
    ordered = [samples[url] for url in settings.endpoints.get(chain.id, ())]
    findings = ChainFindings(endpoints.grade_endpoints(chain.id, ordered))
    responding = [sample for sample in ordered if not sample.error and sample.chain == chain.id]
    if not responding:
        return findings
    findings.sampled_at = time.time()
    findings.findings += endpoints.grade_ages(chain.id, responding, findings.sampled_at)
    findings.head_timestamps.append(median_low(endpoint.timestamp for endpoint in responding))
    best = min(responding, key=lambda endpoint: endpoint.latency_s).url

    async def call(method: str, *params: Any) -> Any:
        return await rpc(best, method, params)

    try:
        light_client = settings.light_client.get(chain.id)
        hashes = await endpoints.common_block_hashes(responding, rpc)
        findings.findings.append(
            endpoints.compare_endpoints(
                chain.id, hashes, responding, proven=light_client is not None
            )
        )
        max_age_s = _max_state_age(spec)
        # Gloas is a fork of Ethereum's beacon chain. Its first epoch is -1 if it is not configured.
        gloas_epoch_missing = light_client is not None and light_client.gloas_epoch < 0
        must_verify = network is not None or light_client is not None
        findings.findings += await endpoints.check_finality_and_forks(
            chain.id, responding, max_age_s, gloas_epoch_missing, rpc, must_verify=must_verify
        )
        # The scan of a Bitcoin-family chain reads the hub's old logs.
        is_needed = settings.node.full_history or (spec.has_bitcoin_chain and chain.id == spec.hub)
        findings.findings += await endpoints.check_log_history(
            chain, responding, rpc, is_needed=is_needed
        )
        head = dict(await call("eth_getBlockByNumber", "latest", False))
        if network is not None:
            findings.findings += await network.contracts(chain, best, head, keys, call)
        if keys is not None:
            estimates = stored_gas_estimates(settings.store_file)
            estimates.observe(chain.id, codec.is_amsterdam(head))  # that fork changes gas costs
            findings.findings += await check_accounts(
                chain,
                keys,
                senders,
                call,
                gas_units=estimates.largest(chain.id),
                live=settings.node.mode == "live",
                running=running,
            )
    except (FlowkeeperError, DecodingError, ArithmeticError, *endpoints.PARSE_ERRORS) as error:
        text = f"{redact_url(best)} returned a malformed response: {type(error).__name__} {error}"
        remedy = "use another endpoint"
        if endpoints.is_provider_limit(error):
            text = f"the remaining checks were skipped, because a provider refuses: {error}"
            remedy = "check the provider's plan and key, or use another endpoint"
        elif isinstance(error, RemoteFault) and error.reason is Reason.ENDPOINT_DOWN:
            text = f"the remaining checks were skipped, because an endpoint fails: {error}"
        findings.findings.append(failure(f"chain_{chain.id}", text, remedy))
    return findings


def _max_state_age(spec: NetworkSpec) -> int:
    """Return the age in seconds at which the network treats state as stale; 0 if not set."""
    if not spec.parameters:
        return 0
    return Parameters.decode(spec.parameters).breakers.state_soft_age_s
