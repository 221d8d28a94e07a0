"""Faults that operators reported for other keeper software do not occur in this one."""

import json
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from structlog.testing import capture_logs

from keeper.chain.evm import rlp
from keeper.chain.evm.client import EvmChain
from keeper.chain.port import BlockRef, Fees, Level, Simulation
from keeper.cli.common.loop import run_async
from keeper.cli.common.onchain import call_view
from keeper.common.errors import ConfigError, LocalError, RemoteFault
from keeper.common.units import BlockNumber, ChainId, Wei
from keeper.devnet.chains import free_port, mnemonic_key
from keeper.node.startup import until_reached
from keeper.settings.sections import ChainSection
from keeper.transactions.calls import BatchCall
from keeper.transactions.sessions.notes import PendingTransactions
from keeper.transactions.sessions.session_sender import SessionSender
from keeper.transactions.sessions.steps import Steps
from keeper.transactions.signing.signer import sender_of
from tests.support.servers.loopback_server import LoopbackServer, QuietHandler

GWEI = 10**9
SECRET = "5ecretkey"


class Provider(LoopbackServer):
    """An endpoint that answers every call alike."""

    def __init__(self, result: object, status: int = 200, raw: bytes = b"") -> None:
        super().__init__(_Answer)
        self.result, self.status, self.raw = result, status, raw

    @property
    def url(self) -> str:
        return f"http://me:{SECRET}@127.0.0.1:{self.server_port}/v2/{SECRET}?key={SECRET}"


class _Answer(QuietHandler):
    server: Provider

    def do_POST(self) -> None:
        requests = json.loads(self.read_body())
        calls = requests if isinstance(requests, list) else [requests]
        replies = [
            {"jsonrpc": "2.0", "id": call["id"], "result": self.server.result} for call in calls
        ]
        raw = (
            self.server.raw
            or json.dumps(replies if isinstance(requests, list) else replies[0]).encode()
        )
        self.reply(self.server.status, raw)


@pytest.fixture
def providers() -> Iterator[list[Provider]]:
    """Return a list whose providers end with the test."""
    started: list[Provider] = []
    yield started
    for provider in started:
        provider.close()


@pytest.mark.parametrize(
    ("status", "raw", "said"),
    [
        (429, b"Too Many Requests", "429"),
        (429, b'{"code":429,"message":"Too many requests"}', "oo many requests"),
        (200, b"<html>Just a moment...</html>", "JSON"),
        (404, b'{"error":"no such key"}', "404"),
    ],
)
async def test_startup_reports_a_providers_answer_but_never_its_key(
    providers: list[Provider], status: int, raw: bytes, said: str
) -> None:
    providers.append(Provider(None, status, raw))
    replies: list[str] = []
    with capture_logs() as lines, trio.move_on_after(5) as waited:

        def tell(text: str) -> None:
            replies.append(text)
            if said in text:
                waited.cancel()

        await until_reached(ChainId(1), [providers[0].url], tell)
    assert said in replies[-1]
    assert SECRET not in f"{replies} {lines}"


async def test_an_endpoint_of_another_chain_is_named_without_its_key(
    providers: list[Provider],
) -> None:
    providers.append(Provider("0x2"))
    with pytest.raises(ExceptionGroup) as refused:
        await until_reached(ChainId(1), [providers[0].url], lambda _: None)
    assert refused.group_contains(ConfigError, match="serves chain 2, not 1")
    assert SECRET not in "".join(map(str, refused.value.exceptions))


async def test_a_provider_without_finality_is_named(providers: list[Provider]) -> None:
    providers.append(Provider(None))
    chain = EvmChain(ChainId(1), (providers[0].url,))
    with pytest.raises(RemoteFault, match="finalized block"):
        await chain.head(Level.FINAL)
    await chain.aclose()


@pytest.mark.slow
def test_an_owner_command_fails_over_to_the_next_endpoint(providers: list[Provider]) -> None:
    providers.append(Provider(f"0x{100:064x}"))
    dead = f"http://127.0.0.1:{free_port()}", f"ws://127.0.0.1:{free_port()}"
    section = ChainSection((*dead, providers[0].url))
    settings: Any = SimpleNamespace(endpoints={ChainId(100): section.rpc}, home=Path())
    call = ChainId(100), bytes(20), "DevToken", "balanceOf", bytes(20)
    assert run_async(call_view, settings, *call) == (100,)


class MinimumTipChain:
    """A chain like Polygon, which refuses a tip below 25 gwei."""

    id = ChainId(137)
    usual = Wei(30 * GWEI)

    async def head(self) -> Any:
        return SimpleNamespace(
            ref=BlockRef(self.id, BlockNumber(1), b""), base_fee=Wei(GWEI), gas_limit=1 << 24
        )

    async def fees(self) -> Fees:
        return Fees(Wei(GWEI), self.usual)

    async def balances(self, accounts, at=None):
        return (10**18,)

    async def pending_nonce(self, account: bytes) -> int:
        return 0

    async def simulate(self, call: object, at: object) -> Simulation:
        return Simulation(ok=True, output=b"", gas=21_000)

    async def submit(self, raw: bytes) -> None:
        tip = int.from_bytes(cast(Any, rlp.decode(raw[1:]))[2], "big")
        if tip < 25 * GWEI:
            raise LocalError(f"transaction underpriced: gas tip cap {tip}")

    async def receipts(self, hashes: list[bytes]) -> list[Any]:
        return [SimpleNamespace(succeeded=True, block=BlockRef(self.id, 1, b"")) for _ in hashes]


@pytest.mark.slow
async def test_the_priority_fee_follows_the_chains_usual_fee(tmp_path: Path) -> None:
    chain: Any = MinimumTipChain()
    notes = PendingTransactions(tmp_path / "notes")
    owner = SessionSender(chain, sender_of(mnemonic_key(0)), notes, print, Steps(print))
    assert len(await owner.send([BatchCall(b"\1" * 20)])) == 1
    chain.usual = Wei(GWEI)
    with pytest.raises(LocalError, match="underpriced"):
        await owner.send([BatchCall(b"\2" * 20)])
