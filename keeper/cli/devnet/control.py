"""Commands for a running devnet: `keeper devnet status | shock | fund | advance | down`."""

import os
import secrets
from contextlib import aclosing
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

import trio
import typer
from eth_utils.address import to_checksum_address

from keeper.chain.http import HttpRpc
from keeper.cli.common.amounts import percent_number
from keeper.cli.common.keeper_api import dashboard_url, fetch
from keeper.cli.common.loop import run_async
from keeper.cli.common.onchain import read_secret
from keeper.cli.common.options import DURATION, PERCENT, amount_option
from keeper.cli.common.output import JsonFlag, console, print_json, print_table, print_value
from keeper.common.durations import parse_duration
from keeper.common.errors import ConfigError, LocalError, UnreachableError
from keeper.common.hex_input import parse_address_option
from keeper.common.units import PPM
from keeper.devnet import control, playground
from keeper.devnet.batch_sender import block_time
from keeper.devnet.cluster import scaled_timeout
from keeper.devnet.faucet_amounts import FAUCET_TOKENS, FAUCET_WEI
from keeper.devnet.feeds import published_prices
from keeper.devnet.gas_faucet import is_anvil
from keeper.devnet.nodes import geth
from keeper.settings import keys

Folder = Annotated[Path | None, typer.Argument(help="Directory of a running devnet.")]
Directory = Annotated[Path | None, typer.Option("--dir", help="The same as FOLDER.")]
SHOCK_TIMEOUT_S = 30.0
MAX_ADVANCE_S = 365 * 86_400


def parse_price_change_ppm(text: str, option: str) -> int:
    """Return a relative move like `-12%` in ppm.

    Raises:
        ConfigError: the text has another form, or the price would not stay positive.
    """
    percent = percent_number(text)
    if percent is None or not -99 <= percent <= 1000:
        raise ConfigError(
            f"{text!r} is not a valid price change",
            where=option,
            remedy="use a value from -99% to 1000%, like -12%",
        )
    return round(percent * PPM / 100)


def _running(folder: Path | None, directory: Path | None) -> control.Control:
    """Return the process id, endpoints and keepers of the devnet in FOLDER or `--dir`."""
    given = {path for path in (folder, directory) if path is not None}
    if len(given) != 1:
        raise typer.BadParameter("give the devnet's directory once, as FOLDER or with --dir")
    return control.read(given.pop())


def status(folder: Folder = None, directory: Directory = None, as_json: JsonFlag = False) -> None:
    """Show the keepers and chains of a running devnet."""
    running = _running(folder, directory)
    running.require_keepers()
    own = {str(keeper["index"]): keeper["http_port"] for keeper in running.keepers}
    ports = own | running.joined_ports()
    rows, faults = dict[str, dict[str, Any] | None](), list[UnreachableError]()
    for name, port in ports.items():
        try:
            rows[name] = fetch("127.0.0.1", port, home=running.folder / f"keeper-{name}")
        except UnreachableError as error:
            rows[name] = None
            faults += [error] if name in own else []  # its operator may stop a keeper that joined
    if not as_json:
        if running.is_standalone:
            print_table(("keeper", "ready"), [(name, _readiness(rows[name])) for name in own])
        else:
            _print_network_keepers(rows)
            pages = {name: dashboard_url("127.0.0.1", port) for name, port in ports.items()}
            links = [(name, page, f"{page}network") for name, page in pages.items()]
            print_table(("keeper", "dashboard", "live page"), links)
        print_table(("chain", "endpoint"), running.chains.items())
    if faults:
        raise faults[0]
    if as_json:
        print_json([row for row in rows.values() if row is not None])


def _readiness(status: dict[str, Any] | None) -> str:
    if status is None:
        return "does not answer"
    health = status["health"]
    return "yes" if health["ready"] else "; ".join(text for _, text in health["reasons"])


def _print_network_keepers(rows: dict[str, dict[str, Any] | None]) -> None:
    columns = ("keeper", "phase", "final", "sealed", "accounts", "unhealthy", "tasks", "ready")
    keys = ("phase", "final_view", "sealed_view", "accounts", "unhealthy", "tasks")
    print_table(
        columns,
        [
            (name, *((row or {}).get(key, "") for key in keys), _readiness(row))
            for name, row in rows.items()
        ],
    )


def shock(
    move: Annotated[str, typer.Option(metavar=PERCENT, help="The price change, such as -12%.")],
    folder: Folder = None,
    directory: Directory = None,
    market: Annotated[str, typer.Option(help="The market to move.")] = "ETH-USD",
    as_json: JsonFlag = False,
) -> None:
    """Move a price of a running devnet, and wait until its feed shows the new price.

    During a scenario, this can make the scenario's assertions fail.
    """
    before, after = run_async(
        _shock, _running(folder, directory), market, parse_price_change_ppm(move, "--move")
    )
    value = {"market": market, "from_e8": before, "to_e8": after}  # dollars × 10**8
    if not as_json:
        value = {"market": market, "from": f"${before / 1e8:,.2f}", "to": f"${after / 1e8:,.2f}"}
    print_value("The price has moved", value, as_json=as_json)


async def _shock(running: control.Control, market: str, change_ppm: int) -> tuple[int, int]:
    running.refuse_if_standalone("keeper devnet shock")
    chains = running.specs()
    rpcs = {int(chain): HttpRpc(url) for chain, url in running.chains.items()}
    try:
        prices = await published_prices(chains, rpcs)
        if market not in prices:
            raise ConfigError(
                f"there is no market {market!r}",
                where="--market",
                remedy=f"one of {', '.join(prices)}",
            )
        before = prices[market]
        after = before * (PPM + change_ppm) // PPM
        control.request_price(running.folder, market, after)
        with trio.move_on_after(scaled_timeout(SHOCK_TIMEOUT_S)):
            while prices[market] != after:
                await trio.sleep(0.25)
                prices = await published_prices(chains, rpcs)
            return before, after
    finally:
        for rpc in rpcs.values():
            await rpc.aclose()
    raise LocalError(
        f"the feed of {market} shows {prices[market]} instead of {after}",
        remedy="a running scenario may have moved the price too; repeat the command",
    )


def create_test_key(key: Path) -> None:
    """Write a new, unencrypted key, unless the file exists."""
    if not key.expanduser().exists():
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
        with os.fdopen(os.open(key.expanduser(), flags, 0o600), "w") as file:
            file.write(secrets.token_hex(32) + "\n")
        typer.echo(f"Wrote a new unencrypted key to {key}. Use it on devnets only.", err=True)


def fund(
    address: Annotated[str, typer.Argument(help="The address to fund. Omit it with --key.")] = "",
    folder: Annotated[Path, typer.Option("--dir", help="Directory of a running devnet.")] = Path(
        "net"
    ),
    key: Annotated[
        Path | None,
        typer.Option(help="Fund this key's address. A missing file gets a new, unencrypted key."),
    ] = None,
    amount: Annotated[
        int,
        amount_option("Whole test tokens on each chain.", minimum=1, maximum=10**12),
    ] = FAUCET_TOKENS,
    as_json: JsonFlag = False,
) -> None:
    """Give an address gas and test tokens on every chain of a devnet."""
    if bool(address) == (key is not None):
        raise ConfigError("give either an address or --key", remedy="keeper devnet fund ADDRESS")
    running = control.read(folder)
    if key is not None:
        create_test_key(key)
    receiver = (
        parse_address_option(address, "ADDRESS")
        if key is None
        else keys.address_of(read_secret(key))
    )
    chains = run_async(playground.faucet, running.specs(), running.chains, receiver, amount)
    value = {
        "address": to_checksum_address(receiver),
        "chains": chains,
        "tokens_per_chain": amount,
        "gas_coins_per_chain": FAUCET_WEI // 10**18,
    }
    text = {
        "address": value["address"],
        "chains": ", ".join(map(str, chains)),
        "on each chain": f"{amount:,} test tokens, and {value['gas_coins_per_chain']} native tokens"
        " for gas",
    }
    print_value("Funded", value if as_json else text, as_json=as_json)


def advance(
    by: Annotated[
        str,
        typer.Option(
            metavar=DURATION, help="The time to skip, such as 14d or 48h; at most a year."
        ),
    ],
    folder: Folder = None,
    directory: Directory = None,
    as_json: JsonFlag = False,
) -> None:
    """Move the clocks of a devnet's chains forward, for example past the unbonding period.

    Do this last. Keepers follow this machine's clock, so their later decisions reach the chains
    already expired. It cannot be undone.
    """
    try:
        seconds = parse_duration(by)
    except ValueError as error:
        raise ConfigError(str(error), where="--by", remedy="use a value like 14d") from error
    if not 0 < seconds <= MAX_ADVANCE_S:
        raise ConfigError(f"{by!r} is not between 1s and 365d", where="--by")
    times = run_async(_advance, _running(folder, directory), seconds)
    value = {
        f"chain {chain}": datetime.fromtimestamp(timestamp, UTC).isoformat()
        for chain, timestamp in times
    }
    print_value("The chains' clocks", value, as_json=as_json)
    typer.echo("Keepers on these chains can no longer settle anything. Stop them.", err=True)


async def _advance(running: control.Control, seconds: int) -> list[tuple[str, int]]:
    """Return each chain's time after the jump."""
    running.refuse_if_standalone("keeper devnet advance")
    times = []
    for chain, url in running.chains.items():
        async with aclosing(HttpRpc(url)) as rpc:
            if await is_anvil(rpc):
                await rpc.call("evm_increaseTime", [seconds])
                await rpc.call("anvil_mine", ["0x1"])
            else:
                await _advance_geth(rpc, geth.chain_folder(running.folder, int(chain)), seconds)
            times.append((chain, await block_time(rpc)))
    return times


async def _advance_geth(rpc: HttpRpc, folder: Path, seconds: int) -> None:
    """Let the devnet's process, which chooses geth's timestamps, make the block after the jump."""
    target = await block_time(rpc) + seconds
    geth.request_advance(folder, seconds)
    with trio.move_on_after(scaled_timeout(SHOCK_TIMEOUT_S)):
        while await block_time(rpc) <= target:  # noqa: ASYNC110  # the chain is polled
            await trio.sleep(0.25)
        return
    raise LocalError(
        "the chain makes no blocks", where=str(folder / geth.LOG), remedy="read that log"
    )


def down(folder: Folder = None, directory: Directory = None, as_json: JsonFlag = False) -> None:
    """Stop a running devnet and everything it started."""
    running = _running(folder, directory)
    running.stop()
    if as_json:
        print_json({"stopped": running.pid})
    else:
        console().print(f"the devnet of process {running.pid} is stopping")
