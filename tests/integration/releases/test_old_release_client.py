"""Commands and the traders' client use web3 on the deployed contracts of release 0.1.0."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import pytest
import trio

from keeper.cli.common.hub_key import NoActiveKeyError, key_on_hub
from keeper.common.errors import ConfigError
from keeper.contracts import encode_call
from keeper.contracts.records.committee import FIRST_EPOCH
from keeper.contracts.records.perps import POSITION_TOPIC
from keeper.devnet.chains import Anvil
from keeper.network.deploy.contract_calls import view
from keeper.settings import network
from keeper.trader import Client, RefusedError
from keeper.trader.connection.session import ContractCall
from keeper.trader.venue import perps
from tests.integration.releases.stored_home import unpacked
from tests.support.anvil import chain_of

pytestmark = pytest.mark.anvil


@pytest.fixture
def descriptor(tmp_path: Path) -> Path:
    return unpacked(tmp_path) / "network.json"


@pytest.fixture
async def chains(anvil_binary: Path, descriptor: Path) -> AsyncIterator[dict[int, Anvil]]:
    async with AsyncExitStack() as stack:
        running = {}
        for chain in network.load(descriptor).chains:
            state = ("--load-state", str(descriptor.parent / f"chain-{chain.id}.json"))
            anvil = chain_of(anvil_binary, chain.id, block_time_s=1, extra=state)
            running[chain.id] = await stack.enter_async_context(anvil)
        yield running


async def test_the_venue_has_the_functions_that_the_client_calls(descriptor, chains) -> None:
    urls = {chain: anvil.url for chain, anvil in chains.items()}
    connection = Client(descriptor, address="0x" + "11" * 20, rpc=urls).connection

    def check() -> None:
        market = perps.read_market(connection, connection.venues[0], "ETH-USD")
        assert (market.fill_fee, market.decimals) == (None, 8)
        for close in (False, True):
            call = perps.order_call(connection, market, 10**8, close=close, worst_e8=0)
            with pytest.raises(RefusedError) as refused:  # prices are stale; there is no position
                connection.call(market.chain.id, call.to, call.data)
            # A call of an unknown function would revert without a contract's reason.
            assert refused.value.reason.startswith(("perps: ", "breaker: "))

    await trio.to_thread.run_sync(check)


async def test_a_traders_history_adds_up_to_its_position(descriptor, chains, tmp_path, monkeypatch):
    urls = {chain: anvil.url for chain, anvil in chains.items()}
    client = Client(descriptor, address="0x" + "11" * 20, rpc=urls, state_dir=tmp_path)
    connection, venue = client.connection, client.connection.venues[0]

    def check() -> None:
        changes = connection.watch(venue.id, venue.contract("Perps"), (POSITION_TOPIC,), 0)()
        monkeypatch.setattr(type(connection), "account", changes[-1].topics[1])
        state, history = client.show(), client.history()
        assert (history.notes, history.entries[-1].kind, state.in_flight_unknown) == (
            (),
            "open",
            "",
        )
        held = sum(position.size for position in state.positions)
        assert sum(entry.size for entry in history.entries) == held

    await trio.to_thread.run_sync(check)


async def test_the_hub_gives_the_key_of_an_active_epoch_only(descriptor, chains) -> None:
    spec = network.load(descriptor)
    hub, committee = chains[spec.hub], spec.chain(spec.hub).contract("Committee")
    read = partial(trio.to_thread.run_sync, key_on_hub, descriptor, [f"{spec.hub}={hub.url}"])
    key = await view(hub.rpc, "Committee", committee, "group_key", FIRST_EPOCH)
    assert await read(spec.id, FIRST_EPOCH) == key != 0
    with pytest.raises(NoActiveKeyError, match="epoch 99 is unknown"):
        await read(spec.id, 99)
    with pytest.raises(NoActiveKeyError, match="another network"):
        await read(bytes(32), FIRST_EPOCH)
    await hub.rpc.call("anvil_setCode", ["0x" + committee.hex(), "0x"])
    with pytest.raises(ConfigError, match="did not answer `is_active`"):
        await read(spec.id, FIRST_EPOCH)


async def test_an_exit_whose_delay_counts_blocks_is_paid(descriptor, chains, tmp_path) -> None:
    urls = {chain: anvil.url for chain, anvil in chains.items()}
    client = Client(descriptor, b"\x11" * 32, rpc=urls, state_dir=tmp_path)
    connection = client.connection
    chain = connection.chain(connection.spec.hub)

    def check() -> None:
        connection.request(chain.id, "anvil_setBalance", client.address, hex(10**18))
        mint = encode_call("DevToken", "mint", connection.owner, 10**8)
        connection.send(chain.id, [ContractCall(chain.tokens[0].address, mint)], "mint")
        client.deposit(100, chain=chain.id)
        assert len(client.plan_withdrawal("all", chain=chain.id).steps) == 1
        assert client.exit().state == "waiting"
        _, blocks = connection.read(chain.id, chain.vault, "Vault", "delays")
        connection.request(chain.id, "anvil_mine", hex(blocks))
        assert client.exit().state == "paid"
        assert connection.token_balance(chain.id, chain.tokens[0]) == 10**8

    await trio.to_thread.run_sync(check)
