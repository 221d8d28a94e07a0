"""The current keeper runs a network with the contracts and the home of release 0.1.0.

The owners withdraw everything. The rest belongs to the liquidity pool, which has no key, and that
release's contracts cannot migrate it (docs/reference/contracts.md).
"""

import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
import trio

from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.records.positions import system_accounts
from keeper.contracts.records.vault import balances
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil
from keeper.devnet.results import read_chain, read_events
from keeper.settings import network
from keeper.settings.network import NetworkSpec
from keeper.transactions.calls import BatchCall
from tests.integration.releases.stored_home import unpacked
from tests.support.anvil import chain_of
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]
FIRST_TRADER, TRADERS = 10, 4
LIMIT_S = 200
PRICES = {b"ETH-USD": 3_000 * 10**8, b"USDC": 10**8}
Left = dict[tuple[ChainId, bytes, bytes], int]
"""(chain, account, token) → what its vault holds for it."""


@asynccontextmanager
async def keeper_on(home: Path) -> AsyncIterator[None]:
    """Run today's keeper on a home."""
    command = [sys.executable, "-m", "keeper", "run", "--home", str(home), "--quick-keys"]
    with (home / "keeper.log").open("wb") as log:
        process = await trio.lowlevel.open_process(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )
    try:
        yield
    finally:
        process.terminate()
        with trio.CancelScope(shield=True):
            await process.wait()


async def vault_balances(spec: NetworkSpec, chains: dict[ChainId, Anvil]) -> Left:
    """Return what every account has in the vaults."""
    amounts = {}
    for chain_spec in spec.chains:
        facts = await read_events(chains[chain_spec.id].rpc, chain_spec)
        for account, token, amount in balances(chain_spec, facts.table):
            amounts[chain_spec.id, account, token] = amount
    return amounts


async def publish(spec: NetworkSpec, chains: dict[ChainId, Anvil]) -> None:
    """Keep the feeds fresh until cancelled."""
    while True:
        for chain_spec in spec.chains:
            wallet = BatchSender(
                chains[chain_spec.id].rpc, chain_spec.id, chains[chain_spec.id].key(0)
            )
            await wallet.send(
                *(
                    BatchCall(
                        feed.address, encode_call("DevFeed", "set_answer", price), gas=200_000
                    )
                    for feed in chain_spec.feeds
                    for price in (PRICES[feed.market.rstrip(b"\0")],)
                )
            )
        await trio.sleep(15)


async def test_owners_withdraw_everything_from_a_network_of_the_first_release(
    anvil_binary: Path, tmp_path: Path
) -> None:
    home = unpacked(tmp_path)
    spec = network.load(home / "network.json")
    assert spec.generation == network.GENERATION_1
    async with AsyncExitStack() as stack:
        chains = {}
        for chain_spec in spec.chains:
            state = ("--load-state", str(home / f"chain-{chain_spec.id}.json"))
            running = chain_of(anvil_binary, chain_spec.id, block_time_s=1, extra=state)
            chains[chain_spec.id] = await stack.enter_async_context(running)
            text = (home / "keeper.toml").read_text()
            port = chains[chain_spec.id].url.rsplit(":", 1)[1]
            (home / "keeper.toml").write_text(text.replace(f"@RPC-{chain_spec.id}@", port))
        before = await vault_balances(spec, chains)
        owners = {}
        for at in range(FIRST_TRADER, FIRST_TRADER + TRADERS):
            secret = chains[spec.hub].key(at)
            owners[spec.account(BatchSender.account(secret))] = secret
        assert {account for _, account, _ in before} == owners.keys() | {
            account for _, account, _ in before if account in system_accounts(spec)
        }
        await stack.enter_async_context(keeper_on(home))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(publish, spec, chains)
            requested: Left = {}
            with fail_after(LIMIT_S):
                while True:
                    now = await vault_balances(spec, chains)
                    remaining = {place: n for place, n in now.items() if place[1] in owners}
                    if not remaining:
                        break
                    for place, amount in remaining.items():
                        if requested.get(place) != amount:
                            await request_withdrawal(
                                chains[place[0]], spec, owners[place[1]], place, amount
                            )
                            requested[place] = amount
                    await trio.sleep(1)
            nursery.cancel_scope.cancel()
        for chain_spec in spec.chains:
            facts = await read_chain(chains[chain_spec.id].rpc, chain_spec)
            recorded = sum(n for *_, n in balances(chain_spec, facts.table))
            assert sum(facts.vault_balances.values()) == recorded
    house = {place: n for place, n in before.items() if place[1] not in owners}
    assert now.keys() == house.keys(), "nothing is left but what nobody can sign for"


async def request_withdrawal(
    chain: Anvil, spec: NetworkSpec, secret: bytes, place: tuple[ChainId, bytes, bytes], amount: int
) -> None:
    """Ask for all that an account has in a vault."""
    wallet, (_, _, token) = BatchSender(chain.rpc, place[0], secret), place
    data = encode_call("Vault", "request_withdraw", 0, token, amount, wallet.address)
    await wallet.send(BatchCall(spec.chain(place[0]).vault, data, gas=300_000))
