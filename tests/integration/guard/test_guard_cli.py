"""`keeper guard` on a chain with real Aave: its output, and its errors for invalid input."""

import json
from pathlib import Path
from typing import Any

import pytest
import trio
from eth_account import Account
from eth_account.messages import encode_typed_data
from msgspec.structs import replace

from keeper.devnet.chains import free_port
from keeper.guard.setup.context import GuardContext
from keeper.node.backup import restore, save
from keeper.settings import config, keys
from keeper.settings.sections import Http
from keeper.standalone.node import StandaloneNode
from keeper.venues import close_contract
from tests.integration.guard.guard_home import OWNER, create_home, keeper
from tests.support.protocols.lending import E8, ETHER, USD, Lending, lending, open_emode
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


async def test_an_account_is_guarded_and_explained(
    anvil_binary: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KEEPER_PASSWORD", "guard")
    async with lending(anvil_binary) as env:
        owner, other = env.harness.accounts[OWNER], env.harness.accounts[2]
        await env.aave.borrow(owner, env.weth, 10 * ETHER, env.usdc, 12_000 * USD)
        home = create_home(env, tmp_path / "home")

        async def run(*arguments: str) -> str:
            return await trio.to_thread.run_sync(lambda: keeper(home, *arguments))

        add = ("add", owner, "--venue")
        swapped = owner[:-1] + ("a" if owner[-1] != "a" else "b")
        for arguments, output in (
            ((*add, "aave_v3@moon"), "'aave_v3@moon' is not a known deployment"),
            ((*add, "wrong"), "does not answer as an Aave v3 pool"),
            ((*add, "away"), "which this home has no endpoint for"),
            (("add", swapped, "--venue", "aave"), "has a typo"),
            ((*add, "aave/0x12"), "aave is a single market"),
            ((*add, "blue/0x12"), "'0x12' is not a market id of blue"),
            ((*add, "blue"), "a position is in one of the markets of blue"),
            ((*add, "blue/0x" + "ab" * 32), "is not a market of Morpho Blue"),
            (("add", "0x12", "--venue", "aave"), "is not an address"),
            (("add", other, "--venue", "aave"), "owes nothing at aave"),
            ((*add, "aave", "--floor", "1.4"), "already below the floor 1.400"),
            ((*add, "aave", "--floor", "1.3", "--target", "1.2"), "is not above the floor"),
            ((*add, "aave", "--from", "USDC"), "is not CHAIN:ASSET"),
            ((*add, "aave", "--from", "42161:USDC"), "for which this home has no endpoint"),
            ((*add, "aave", "--max", "much"), "is not a number in range"),
            (("explain", owner), "is not under guard"),
        ):
            assert output in (printed := await run(*arguments)), printed
            assert printed.startswith("error: ")

        output = await run(*add, "aave", "--floor", "1.25", "--target", "1.6")
        assert "1.383" in output
        assert "−10 %" in output
        assert "the health factor is 1.245" in output
        assert "there are no funds" in output, "the keeper has no funds yet"
        (row,) = json.loads(await run("list", "--json"))
        assert (row["account"], row["floor"], row["target"]) == (owner, "1.250", "1.600")
        assert "WETH at $1,445.78" in output
        await env.fall(1_750)  # 1.21: the limit can be raised below the floor
        assert "$20,000 of $20,000 left" in await run(*add, "aave", "--max", "20000")
        (row,) = json.loads(await run("list", "--json"))
        assert (row["floor"], row["target"], row["max"]) == ("1.250", "1.600", "$20,000")
        await env.fall(2_000)

        # the owner's order: another's signature, then no permit, then both signatures
        order = ("order", owner, "--collateral", "weth", "--debt", "USDC")
        assert "has no collateral 'WBTC'" in await run(
            "order", owner, "--collateral", "WBTC", "--debt", "USDC"
        )
        typed = json.loads(await run(*order))
        await _fund(env, home)

        def seal(signer: int, name: str) -> str:
            signable = encode_typed_data(full_message=typed[name])
            key = env.harness.anvil.key(signer)
            return str(Account.sign_message(signable, key).signature.hex())

        again = (*order, "--until", str(typed["until"]), "--signature")
        assert "signed the order, not its owner" in await run(*again, seal(3, "order"))
        assert "no signature of the permit" in await run(*again, seal(OWNER, "order"))
        complete = (*again, seal(OWNER, "order"), "--permit", seal(OWNER, "permit"))
        assert "the order is valid until" in await run(*complete)
        assert "the unwind order cannot be used" not in await run("explain", owner)
        assert "no rescue was needed" in await run("history")
        copy = tmp_path / "copy"
        await trio.to_thread.run_sync(lambda: save(home, tmp_path / "keeper.tar.gz"))
        await trio.to_thread.run_sync(
            lambda: restore(tmp_path / "keeper.tar.gz", copy, lambda: "guard")
        )
        restored = await trio.to_thread.run_sync(lambda: keeper(copy, "list", "--json"))
        assert json.loads(restored)[0]["unwinds"] == "yes", "a backup has the guard's accounts"

        key = tmp_path / "owner.key"
        key.write_text(env.harness.anvil.key(OWNER).hex())
        await env.weth.tx("mint", GuardContext(home).address, ETHER)
        assert "not deployed" in await run(*add, "aave", "--keeper-funds", "weth")
        output = await run("add", owner, "--key", str(key), "--stop-loss", "1,600", "--json")
        assert "warning: wrong was not searched" in output
        rows = json.loads(output.splitlines()[-1])
        orders = [row["says"] for row in rows if row["name"] == "order"]
        assert len(orders) == 2
        assert all(";" not in order for order in orders), "both are usable"

        removal = ("remove", owner, "--venue", "aave_v3@aave", "--key", str(key))
        output = await run(*removal)
        for text in (
            "cancel 1 earlier order",
            "cancel your unwind orders",
            "no longer under guard",
        ):
            assert text in output
        assert "no account is guarded" in await run("list")


async def test_a_standalone_keeper_decides_in_shadow_mode(
    anvil_binary: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The keeper records what it would do, and sends nothing."""
    async with lending(anvil_binary) as env:
        liquidatable = env.harness.accounts[2]
        await env.aave.borrow(liquidatable, env.weth, 10 * ETHER, env.usdc, 15_500 * USD)
        await env.fall(1_800)
        helper = close_contract.deploy(env.harness.anvil.chain)
        await env.harness.send("0x" + helper.to.hex(), "0x" + helper.data.hex())
        home = create_home(env, tmp_path / "home")
        path = home / "keeper.toml"
        path.write_text(path.read_text().partition("[venues.wrong]")[0])
        settings = replace(config.load(home), http=Http(free_port()))
        node = StandaloneNode(settings, keys.load(settings.keys, "guard"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.run)
            with fail_after(40):
                while True:
                    (venue_status,) = node.venues.status() or [{}]
                    if venue_status.get("acts"):
                        break
                    await env.harness.anvil.mine()
                    await trio.sleep(0.1)
            nursery.cancel_scope.cancel()
        assert not {"succeeded", "refused"} & set(venue_status["acts"]), venue_status
        assert await env.aave.health(liquidatable) < ETHER, "nothing was sent"


async def _fund(env: Lending, home: Path) -> None:
    address: Any = keys.load(home / "keys", "guard").address
    request = ["0x" + address.hex(), hex(ETHER)]
    await env.harness.anvil.rpc.call("anvil_setBalance", request)
    await env.harness.anvil.mine()


async def test_a_correlated_pair_gets_its_own_target(anvil_binary: Path, tmp_path: Path) -> None:
    async with lending(anvil_binary) as env:
        owner, aave = env.harness.accounts[OWNER], env.aave
        staked = await env.harness.token("wstETH", 18)
        await aave.list_reserve(staked, await env.harness.feed(2_400 * E8), (0, 0, 0))
        await open_emode(aave, 1, (9_300, 9_500, 10_100), [staked], [env.weth])
        await aave.pool.tx("setUserEMode", 1, sender=owner)
        await aave.borrow(owner, staked, 100 * ETHER, env.weth, 110 * ETHER)
        home = create_home(env, tmp_path / "home")

        async def add(*options: str) -> list[tuple[str, str]]:
            arguments = "add", owner, "--venue", "aave", "--json", *options
            rows = json.loads(await trio.to_thread.run_sync(lambda: keeper(home, *arguments)))
            return [(row["name"], row["says"]) for row in rows]

        rows = await add()
        assert ("restores", "1.040") in rows
        assert ("one rescue", "$4,231 from 1.020 to 1.040, which needs --max 4300") in rows
        assert ("liquidation price", "wstETH at 1.1579 WETH, after a fall of 3.5 %") in rows
        assert "No notification is set up" in str(rows)
        assert ("restores", "1.040") in await add("--max", "4300")
        rows = await add("--target", "1.5")
        assert ("restores", "1.500") in rows
        assert "--target auto" in str(rows)


async def test_a_default_limit_rises_with_the_debt_and_a_chosen_one_stays(anvil_binary, tmp_path):
    async with lending(anvil_binary) as env:
        owner = env.harness.accounts[OWNER]
        await env.aave.borrow(owner, env.weth, 100 * ETHER, env.usdc, 100_000 * USD)
        home = create_home(env, tmp_path / "home")

        def limit_after(*options):
            keeper(home, "add", owner, "--venue", "aave", *options)
            return json.loads(keeper(home, "list", "--json"))[0]["max"]

        assert await trio.to_thread.run_sync(limit_after) == "$100,000"
        await env.aave.borrow(owner, env.weth, 100 * ETHER, env.usdc, 100_000 * USD)
        assert await trio.to_thread.run_sync(limit_after) == "$200,000"
        assert await trio.to_thread.run_sync(limit_after, "--max", "10000") == "$10,000"
        assert await trio.to_thread.run_sync(limit_after) == "$10,000"
