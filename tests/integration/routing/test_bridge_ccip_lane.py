"""A token over CCIP 2.0's real pools: both directions, rate limits, curses and misconfiguration."""

import json
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from eth_abi.abi import encode

from keeper.bridges.ccip.config_checks import CcipDeployment
from keeper.bridges.ccip.lane import Ccip
from keeper.bridges.port import BridgeCall, LaneTerms, Stage, Transfer, build_lane, step_calls
from keeper.bridges.reader import read_lanes
from keeper.common.hashing import keccak
from keeper.common.plan import Step, StepKind
from keeper.route.graph import Graph, Lane, Place
from keeper.route.quote import Quote, RouteRequest, quote
from keeper.settings.parameters import BridgeClass
from tests.support.anvil import anvil_binary
from tests.support.bridges.ccip_contracts import (
    AWAY,
    COMMITTEE,
    DECIMALS,
    HOME,
    KEYS,
    USDC,
    VERIFIER,
    End,
    Pooled,
    pooled,
    section,
    selector,
)
from tests.support.bridges.home import write_home
from tests.support.commands import invoke_in_thread
from tests.support.policies.contracts import Contract

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
__all__ = ["anvil_binary"]
ALICE, BOB = 5, 6
"""Accounts of the chains."""
ONE = 10**6


def person(end: End, place: int) -> tuple[str, bytes]:
    text = end.site.harness.accounts[place]
    return text, bytes.fromhex(text[2:])


def sends(env: Pooled, place: int, amount: int, terms: LaneTerms) -> tuple[BridgeCall, ...]:
    """Return the transactions of a plan step that moves Alice's USDC to Bob."""
    crossing = env.route.crossings()[place]
    end = env.ends[crossing.origin]
    step = Step(
        "move", crossing.origin, StepKind.BRIDGE, env.route.address(crossing),
        (
            ("amount", amount), ("asset", USDC), ("destination", crossing.destination),
            ("recipient", person(end, BOB)[1]),
        ),
    )  # fmt: skip
    return step_calls([env.route], step, person(end, ALICE)[1], terms, 10**18)


async def move(env: Pooled, place: int, amount: int, sender: int = ALICE) -> Transfer:
    """Send over a crossing, and return the transfer its receipt shows."""
    crossing = env.route.crossings()[place]
    end = env.ends[crossing.origin]
    plan = sends(env, place, amount, await env.terms(place))
    receipts = await end.site.run(plan, person(end, sender)[0])
    (transfer,) = env.route.sent(crossing, receipts[-1].logs)
    assert env.route.sent(crossing, receipts[0].logs) == ()
    return transfer


async def refused(env: Pooled, place: int, amount: int) -> bool:
    """Return whether the real router refuses to send an amount."""
    crossing = env.route.crossings()[place]
    end, terms = env.ends[crossing.origin], await env.terms(place)
    allow, order = env.route.sends(crossing, amount, b"", person(end, BOB)[1], terms)
    await end.site.run([allow], person(end, ALICE)[0])
    return not (await end.site.attempt(order, person(end, ALICE)[0])).succeeded


async def stage(env: Pooled, transfer: Transfer) -> Stage:
    return env.route.stage(transfer, await env.answers(env.route.arrival_reads(transfer)))


async def deliver(env: Pooled, transfer: Transfer) -> None:
    site = env.ends[transfer.crossing.destination].site
    signed = env.signed(transfer, KEYS[:3])
    (receipt,) = await site.run([env.route.deliver(transfer, signed)])
    assert await stage(env, transfer) is Stage.ARRIVED
    proof = env.route.delivery(transfer, receipt.logs)
    assert proof is not None
    assert (proof.block, proof.transaction) == (receipt.block, receipt.transaction)


async def mint(env: Pooled, amount: int) -> None:
    home = env.ends[HOME]
    await home.parts["token"].tx("mint", amount, sender=person(home, ALICE)[0])


async def test_keepers_relay_a_token_in_both_directions(anvil_binary: Path) -> None:
    async with pooled(anvil_binary) as env:
        home, away = env.ends[HOME], env.ends[AWAY]
        (alice, _), (bob, raw) = person(home, ALICE), person(home, BOB)
        await mint(env, 1_000 * ONE)
        assert (await env.terms(1)).capacity == 0, "nothing is locked, nothing can come back"
        out = await move(env, 0, 700 * ONE)
        assert (out.amount, out.recipient, out.id) == (700 * ONE, raw, keccak(out.payload))
        assert await env.balance(HOME, alice) == 300 * ONE
        box = home.parts["box"].address
        assert await env.balance(HOME, box) == 700 * ONE

        outsiders = (keccak(b"one"), keccak(b"two"), keccak(b"three"))
        for keys in (KEYS[:2], outsiders, (*KEYS[:2], outsiders[0])):
            wrong = env.route.deliver(out, env.signed(out, keys))
            await away.site.attempt(wrong)
            assert await stage(env, out) is Stage.SENT
            assert await env.balance(AWAY, bob) == 0
        more = replace(out, payload=out.payload.replace(*_amounts(700 * ONE, 701 * ONE)))
        await away.site.attempt(env.route.deliver(more, env.signed(out, KEYS[:3])))
        assert await env.balance(AWAY, bob) == 0
        await deliver(env, out)
        assert await env.balance(AWAY, bob) == 700 * ONE
        again = env.route.deliver(out, env.signed(out, KEYS[1:]))
        assert not (await away.site.attempt(again)).succeeded, "a transfer arrives once"

        assert (await env.terms(1)).capacity == 700 * ONE
        back = await move(env, 1, 250 * ONE, BOB)
        await deliver(env, back)
        assert await away.parts["token"].call("totalSupply") == 450 * ONE
        assert await env.balance(AWAY, bob) == await env.balance(HOME, box) == 450 * ONE
        assert await env.balance(HOME, bob) == 250 * ONE
        assert (await env.terms(1)).capacity == 450 * ONE


def _amounts(*values: int) -> tuple[bytes, ...]:
    return tuple(value.to_bytes(32, "big") for value in values)


async def test_a_delivery_proof_matches_only_its_own_transfer(anvil_binary: Path) -> None:
    async with pooled(anvil_binary) as env:
        await mint(env, 100 * ONE)
        away = env.ends[AWAY]
        first, second = [await move(env, 0, amount * ONE) for amount in (1, 2)]
        signed = {transfer.id: env.signed(transfer, KEYS[1:]) for transfer in (first, second)}
        (receipt,) = await away.site.run([env.route.deliver(first, signed[first.id])])
        assert env.route.delivery(first, receipt.logs) is not None
        assert env.route.delivery(second, receipt.logs) is None
        for other in (
            replace(first, amount=first.amount + 1),
            replace(first, recipient=b"\x66" * 20),
            replace(first, id=second.id),
        ):
            assert env.route.delivery(other, receipt.logs) is None
        cut = [log for log in receipt.logs if log.address != away.parts["pool"].raw]
        assert env.route.delivery(first, cut) is None
        await away.site.attempt(env.route.deliver(second, signed[first.id]))
        assert await stage(env, second) is Stage.SENT, "signatures of one open no other"


async def test_the_quoted_capacity_equals_that_of_the_real_pools(
    anvil_binary: Path,
) -> None:
    async with pooled(anvil_binary) as env:
        await mint(env, 10_000 * ONE)
        home, away = env.ends[HOME], env.ends[AWAY]
        # the pool here takes 0.7 % of what goes in; its bucket holds what is left
        fee = (90_000, 32, 5, 0, 70, 0, True)
        await home.parts["pool"].tx(
            "applyTokenTransferFeeConfigUpdates", [(selector(AWAY), fee)], []
        )
        await env.limit(HOME, out=(True, 100 * ONE + 1, 0))
        terms = await env.terms(0)
        most = (100 * ONE + 1) * 10_000 // 9_930
        assert (terms.fee_ppm, terms.capacity, terms.fault) == (7_000, most, "")
        with pytest.raises(ValueError, match="takes at most"):
            sends(env, 0, most + 1, terms)
        assert await refused(env, 0, most + 1)
        transfer = await move(env, 0, most)
        assert transfer.amount == most - most * 70 // 10_000 == 100 * ONE + 1
        assert (await env.terms(0)).capacity == 0
        assert await refused(env, 0, 1_000)
        await deliver(env, transfer)

        # the pool there lets in less than the one here lets out, and the least of both counts
        await env.limit(HOME, out=(True, 100 * ONE, 0))
        await env.limit(AWAY, into=(True, 40 * ONE, 0))
        terms = await env.terms(0)
        assert terms.capacity == 40 * ONE * 10_000 // 9_930
        late = await move(env, 0, terms.capacity)
        await env.limit(AWAY, into=(True, 40 * ONE - 1, 0))
        site, signed = away.site, env.signed(late, KEYS[:3])
        await site.attempt(env.route.deliver(late, signed))
        assert await stage(env, late) is Stage.SENT, "the real pool lets in no unit more"
        await env.limit(AWAY, into=(True, 40 * ONE, 0))
        await deliver(env, late)
        assert (await env.terms(0)).capacity == 0
        chains = {chain: end.site.chain for chain, end in env.ends.items()}
        (lane, _), _ = await read_lanes(chains, [env.route])
        assert (lane.available, lane.cursed) == (0, False)


def plan(lanes: list[Lane]) -> Quote:
    request = RouteRequest(Place(HOME, USDC), Place(AWAY, USDC), 100 * ONE)
    return quote(Graph(lanes=tuple(lanes)), request)


async def test_a_cursed_lane_sends_nothing_and_the_next_plan_goes_elsewhere(
    anvil_binary: Path,
) -> None:
    async with pooled(anvil_binary) as env:
        await mint(env, 1_000 * ONE)
        detour = Lane(
            b"\x33" * 20, HOME, AWAY, USDC, 0, 4_000, 15_000, 60_000, 10**12,
            BridgeClass.CANONICAL, keccak(b"others"),
        )  # fmt: skip
        out, back = env.route.crossings()

        async def lanes() -> list[Lane]:
            return [detour, build_lane(env.route, out, await env.terms(0))]

        before = plan(await lanes())
        assert [hop.edge.way for hop in before.hops] == (await lanes())[1:]
        for chain, far in ((HOME, AWAY), (AWAY, HOME)):
            rmn, subject = env.ends[chain].parts["rmn"], selector(far).to_bytes(16, "big")
            await rmn.tx("curse(bytes16)", subject)
            for place, crossing in enumerate((out, back)):
                terms = await env.terms(place)
                assert terms.fault == f"cursed on chain {chain}"
                assert build_lane(env.route, crossing, terms).cursed
            with pytest.raises(ValueError, match="must not be used: cursed"):
                sends(env, 0, 100 * ONE, await env.terms(0))
            after = plan(await lanes())
            assert [hop.edge.way for hop in after.hops] == [detour]
            assert [reason for _, reason in after.left_out] == ["cursed"]
            assert await refused(env, 0, 100 * ONE) is (chain == HOME)
            await rmn.tx("uncurse(bytes16)", subject)
        assert plan(await lanes()).delivered == before.delivered == 100 * ONE
        await move(env, 0, 100 * ONE)


async def test_a_misconfigured_lane_is_cursed(anvil_binary: Path) -> None:
    async with pooled(anvil_binary) as env:
        await mint(env, 100 * ONE)
        await deliver(env, await move(env, 0, 50 * ONE))
        rpcs = [end.site.harness.anvil.rpc for end in env.ends.values()]
        for change, fault, both in _changes(env):
            assert [(await env.terms(place)).fault for place in (0, 1)] == ["", ""]
            marks = [await rpc.call("evm_snapshot", []) for rpc in rpcs]
            await change()
            assert (await env.terms(0)).fault == fault
            assert ((await env.terms(1)).fault == fault) is both, fault
            for rpc, mark in zip(rpcs, marks, strict=True):
                await rpc.call("evm_revert", [mark])


def _changes(env: Pooled) -> list[tuple[Callable[[], Awaitable[Any]], str, bool]]:
    """Return (owner's change, resulting fault, whether the reverse direction has it too)."""
    home, away = env.ends[HOME].parts, env.ends[AWAY].parts
    harness = env.ends[HOME].site.harness
    outsider = harness.web3.to_checksum_address("0x" + "66" * 20)
    word = encode(["address"], [outsider])
    to_home, to_away = selector(HOME), selector(AWAY)
    signers = [
        harness.web3.to_checksum_address("0x" + signer.hex()) for signer in COMMITTEE.signers
    ]
    resolver = away["resolver"].address

    def does(contract: Contract, name: str, *args: Any) -> Callable[[], Awaitable[Any]]:
        return lambda: contract.tx(name, *args)

    def lane_in(on_ramps: list[bytes], verifiers: list[str], enabled: bool = True) -> Any:
        config = (away["router"].address, to_home, enabled, on_ramps, verifiers, [])
        return does(away["off"], "applySourceChainConfigUpdates", [config])

    def lane_out(verifiers: list[str], off_ramp: bytes) -> Any:
        config = (
            to_away, home["router"].address, 20, False, 10, 25, 100_000, verifiers, [],
            home["executor"].address, off_ramp,
        )  # fmt: skip
        return does(home["on"], "applyDestChainConfigUpdates", [config])

    on_ramp = encode(["address"], [home["on"].address])
    away_off, odd_ramp = away["off"].raw, "its on-ramp has another router, off-ramp or verifier"
    closed = "its off-ramp is closed, or has another on-ramp or verifier"
    pools = "each pool must list the other as its only remote pool"
    signed = "its verifier has other signers or another threshold"
    zero = "0x" + "00" * 20
    return [
        (does(home["router"], "applyRampUpdates", [(to_away, outsider)], [], []),
         "its router uses another on-ramp", False),
        (lane_out([home["resolver"].address], b"\x66" * 20), odd_ramp, False),
        (lane_out([outsider], away_off), odd_ramp, False),
        (does(home["resolver"], "applyOutboundImplementationUpdates", [(to_away, outsider)]),
         "another verifier takes its messages", False),
        (does(away["router"], "applyRampUpdates", [], [(to_home, away["off"].address)], []),
         "its router does not know the off-ramp", False),
        (lane_in([on_ramp], [resolver], enabled=False), closed, False),
        (lane_in([on_ramp, word], [resolver]), closed, False),
        (lane_in([on_ramp], [outsider]), closed, False),
        (does(away["resolver"], "applyInboundImplementationUpdates", [(b"WEAK", outsider)]),
         "another verifier checks its messages", False),
        (does(away["verifier"], "applySignatureConfigs", [], [(to_home, 2, signers)]),
         signed, False),
        (does(away["verifier"], "applySignatureConfigs", [], [(to_home, 3, [*signers, outsider])]),
         signed, False),
        (does(home["registry"], "setPool", home["token"].address, zero),
         "another pool serves its token", True),
        (does(away["registry"], "setPool", away["token"].address, zero),
         "another pool serves its token", True),
        (does(away["pool"], "addRemotePool", to_home, word), pools, True),
        (does(home["pool"], "removeRemotePool", to_away,
              encode(["address"], [away["pool"].address])), pools, True),
        (does(home["pool"], "setDynamicConfig", outsider, zero, zero),
         "its pool uses another router", True),
        (does(away["pool"], "setDynamicConfig", outsider, zero, zero),
         "its pool uses another router", True),
        *((does(pool, "updateAdvancedPoolHooks", outsider),
           "its pool has unsupported hooks", True)
          for pool in (home["pool"], away["pool"])),
        (does(away["token"], "revokeRole", keccak(b"MINTER_ROLE"), away["pool"].address),
         "its pool would not pay out", False),
    ]  # fmt: skip


async def test_configuration_errors_are_reported(anvil_binary: Path) -> None:
    async with pooled(anvil_binary) as env:
        route, out = env.route, env.route.crossings()[0]
        here, there = route.deployments
        kind, mute = "its pool is of another kind", "its contracts do not answer as CCIP 2.0's do"
        apart = "each pool must list the other as its only remote pool"

        async def fault_of(ends: tuple[CcipDeployment, ...], decimals: int = DECIMALS) -> str:
            odd = Ccip(USDC, decimals, ends, COMMITTEE, verifier=VERIFIER, timing=route.timing)
            return odd.quoted(out, await env.answers(odd.quote_reads(out))).fault

        for ends, fault in (
            ((replace(here, lock_box=b""), there), kind),
            ((here, replace(there, lock_box=here.lock_box)), kind),
            ((replace(here, lock_box=here.pool), there), "its pool uses another lock box"),
            ((here, replace(there, token=here.pool)), "its pool has another remote token"),
            ((here, replace(there, pool=there.token)), apart),
            ((replace(here, rmn=env.ends[HOME].parts["rmn"].raw), there),
             "its on-ramp has another chain, registry or RMN"),
            ((here, replace(there, registry=here.pool)),
             "its off-ramp has another chain, registry or RMN"),
            ((replace(here, router=there.pool), there), mute),
            ((replace(here, rmn=b"\x66" * 20), there), mute),
        ):  # fmt: skip
            assert await fault_of(ends) == fault
        assert await fault_of(route.deployments, 18) == "its token has other decimals"
        assert await fault_of(route.deployments) == ""


async def test_the_route_commands_use_the_on_chain_state_of_lanes(
    anvil_binary: Path, tmp_path: Path
) -> None:
    async with pooled(anvil_binary) as env:
        urls = {chain: end.site.harness.anvil.url for chain, end in env.ends.items()}
        write_home(tmp_path, VERIFIER, urls, {"usdc": section(env.route)})
        await env.limit(HOME, out=(True, 500 * ONE, 0))
        graph = tmp_path / "graph.json"

        async def shown(*arguments: str) -> str:
            for end in env.ends.values():
                await end.site.harness.anvil.mine(3)
            done = await invoke_in_thread("route", *arguments)
            assert done.exit_code == 0, done.output
            return done.output

        async def delivered(amount: int) -> int:
            ends = ["--from", f"{HOME}:USDC", "--to", f"{AWAY}:USDC", "--amount", str(amount)]
            graph.write_text(await shown("lanes", "--home", str(tmp_path), "--json"))
            quoted = json.loads(await shown("quote", "--graph", str(graph), *ends, "--json"))
            return int(quoted["plan"]["delivered"])

        assert await delivered(900 * ONE) == 500 * ONE
        out, back = json.loads(graph.read_text())["lanes"]
        assert (out["capacity"], back["capacity"]) == (str(500 * ONE), "0")
        assert (out["bridge"], out["verifier"], out["p95_ms"], out["cursed"]) == (
            "0x" + env.route.deployments[0].pool.hex(), "0x" + VERIFIER.hex(), 60_000, False,
        )  # fmt: skip
        table = await shown("lanes", "--home", str(tmp_path))
        assert "ccip" in table
        assert " ok" in table
        subject = selector(AWAY).to_bytes(16, "big")
        await env.ends[HOME].parts["rmn"].tx("curse(bytes16)", subject)
        assert await delivered(900 * ONE) == 0
