"""Check that each Bitcoin daemon answers, serves the right chain, is synced and is not pruned.

This is a check of `keeper doctor`.
"""

from collections.abc import Sequence
from functools import partial
from http import HTTPStatus
from typing import Any

from keeper.chain.bitcoin.client import network_of
from keeper.chain.bitcoin.daemons import checked_pin
from keeper.chain.bitcoin.retry import with_retries
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rpc import HttpStatusError, RpcError
from keeper.common.endpoint_url import redact_url
from keeper.common.errors import RemoteFault
from keeper.node.doctor.finding import Finding, RpcCall, failure, ok, warning
from keeper.settings.network import ChainSpec

_OVERLOADED = "check the daemon's load and any proxy in front of it, or raise its rpcworkqueue"


async def check_daemons(chain: ChainSpec, urls: Sequence[str], rpc: RpcCall) -> list[Finding]:
    """Return one finding for each daemon of a chain, or one for an invalid start block."""
    try:
        pin = checked_pin(chain.start_block, chain.pin) if chain.start_block else None
    except ValueError as error:
        remedy = "correct start_block and pin of this chain in network.json"
        return [failure(f"chain_{chain.id}_start", str(error), remedy)]
    network, findings = network_of(chain), []
    for index, url in enumerate(urls):
        check, name = f"chain_{chain.id}_daemon_{index}", redact_url(url)
        faults: list[RemoteFault] = []
        read = partial(_read, rpc, url, faults)
        try:
            genesis_hash = await read("getblockhash", 0)
            state = await read("getblockchaininfo")
            behind = state["headers"] - state["blocks"]
            pruned_below = state.get("pruneheight", 0) if state.get("pruned") else None
            start = pin
            if pin and state["blocks"] >= chain.start_block:
                start = await read("getblockhash", chain.start_block)
        except (RemoteFault, KeyError, TypeError) as error:
            remedy = f"start it, or correct [chains.{chain.id}] in keeper.toml"
            if isinstance(error, RpcError) and error.refusal is EndpointRefusal.KEY:  # credentials
                remedy = (
                    f"correct them in [chains.{chain.id}] rpc, or check the daemon's rpcallowip"
                )
                findings.append(failure(check, f"{name} refuses the user name or password", remedy))
                continue
            if (
                isinstance(error, HttpStatusError)
                and error.status == HTTPStatus.SERVICE_UNAVAILABLE
            ):
                remedy = _OVERLOADED
            findings.append(failure(check, f"{name} does not answer as a daemon: {error}", remedy))
            continue
        if genesis_hash != network.genesis_id[::-1].hex():
            served = f": {str(state['chain'])[:20]!r}" if "chain" in state else ""
            text = f"{name} serves another ledger than {network.name}{served}"
            findings.append(failure(check, text, "set rpc to a daemon of this chain"))
        elif behind > 1:
            text = f"{name} is still syncing: it is at block {state['blocks']}, {behind} behind"
            findings.append(failure(check, text, "wait until it has synced"))
        elif state["blocks"] < chain.start_block:
            text = (
                f"{name} is at block {state['blocks']}, below start_block {chain.start_block},"
                " so the pin is not checked"
            )
            remedy = "wait until it has synced, or give a daemon of this network's chain"
            findings.append(failure(check, text, remedy))
        elif start != pin:
            text = f"{name} has {start} as block {chain.start_block}, but the pin is {pin}"
            findings.append(
                failure(check, text, "compare the pin in network.json with a block explorer")
            )
        elif pruned_below is not None:
            grade = warning
            text = f"{name} prunes blocks, so a keeper that was offline may miss some"
            if pruned_below > chain.start_block:
                text = (
                    f"{name} has pruned the blocks below {pruned_below}, and a new keeper needs"
                    f" every block from {chain.start_block} on"
                )
                grade = failure
            findings.append(grade(check, text, "run the daemon with prune=0"))
        elif faults:
            text = (
                f"{name} is at block {state['blocks']}, but answered only on a retry: {faults[-1]}"
            )
            findings.append(warning(check, text, _OVERLOADED))
        else:
            findings.append(ok(check, f"{name}: {network.name}, block {state['blocks']}"))
    return findings


async def _read(
    rpc: RpcCall, url: str, faults: list[RemoteFault], method: str, *params: int
) -> Any:
    """Call a method with the keeper's own retries, and append each failed attempt to `faults`."""

    async def attempt() -> Any:
        try:
            return await rpc(url, method, params)
        except RemoteFault as fault:
            faults.append(fault)
            raise

    return await with_retries(attempt)
