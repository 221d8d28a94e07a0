"""A borrower's live home on two real chains, for the commands that set up orders."""

import re
from contextlib import asynccontextmanager

import trio

from keeper.devnet.chains import free_port
from keeper.guard.orders import calls
from keeper.guard.setup.context import GuardContext
from keeper.venues import morpho_api
from tests.support.chains.base_arbitrum_chains import BASE, staged
from tests.support.guard.order_setup import keeper

OWNER, PROTECT = 1, calls.contract_address()
ONLY_THE_KEEPER_IS_MISSING = re.compile(r"with `keeper run`, it survives [^;]* %\n")


@asynccontextmanager
async def borrower(anvil_binary, tmp_path, monkeypatch, *more_endpoints):
    """Yield the two chains, and make a live home for them the default."""
    for name, value in (("KEEPER_PASSWORD", "secret"), ("COLUMNS", "400")):
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("KEEPER_HOME", str(tmp_path / "home"))
    monkeypatch.setattr(morpho_api, "MORPHO_API", f"http://127.0.0.1:{free_port()}")
    async with staged(anvil_binary, mined=False) as stage:
        await create_home(stage, tmp_path / "home", *more_endpoints)
        (tmp_path / "key").write_text(stage.harnesses[BASE].anvil.key(OWNER).hex())
        yield stage


async def while_mining(stage, command, *arguments):
    """Run a command whose report needs fresh blocks, on chains that mine only on demand."""
    finished = trio.Event()

    async def mine():
        while not finished.is_set():
            for harness in stage.harnesses.values():
                await harness.anvil.mine()
            with trio.move_on_after(1):
                await finished.wait()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(mine)
        output = await command(*arguments)
        finished.set()
    return output


async def create_home(stage, home, *more_endpoints):
    urls = [f"{chain}={harness.anvil.url}" for chain, harness in stage.harnesses.items()]
    rpc = [f"--rpc={url}" for url in (*urls, *more_endpoints)]
    await keeper("init", home, "--standalone", "--quick-keys", "--mode=live", *rpc)
    stage.localize(home)
    return "0x" + GuardContext(home).address.hex()


def stored(home):
    with GuardContext(home).open_database() as store:
        return [signed.order for some in store.signed_orders().values() for signed in some]
