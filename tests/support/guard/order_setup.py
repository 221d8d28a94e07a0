"""Run `keeper guard` as a borrower does, with a stand-in wallet on the chains of a `Stage`."""

import json
import queue
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import trio
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.errors import FlowkeeperError
from keeper.common.units import ChainId
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import scaled_timeout
from keeper.guard.setup.signing import page_server
from keeper.web import wallet_queue
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE, Stage
from tests.support.pages.browser_wallet import BrowserWallet, signer
from tests.support.timeouts import fail_after


def run_keeper(*arguments: object) -> str:
    """Return what a command prints, or `error: ` and the one message with which it refuses."""
    done = CliRunner().invoke(app, list(map(str, arguments)), "y\n")
    print("$ keeper", *arguments, "\n", done.output, done.exception or "")  # shown on a failure
    if isinstance(done.exception, FlowkeeperError):
        return f"error: {done.exception}"
    assert done.exit_code == 0, (arguments, done.output, done.exception)
    return str(done.output)


async def keeper(*arguments: object) -> str:
    """Do the same in a thread, because a command runs its own event loop."""
    return await trio.to_thread.run_sync(run_keeper, *arguments)


def printed_json(output: str) -> Any:
    """Return the JSON that a command printed after its notes."""
    return json.loads(output.splitlines()[-1])


async def send_as(stage: Stage, sender: str, chain: int, transaction: Mapping[str, str]) -> str:
    """Send a wallet's transaction from an unlocked or impersonated account; return its hash."""
    request = {key: transaction[key] for key in ("to", "data", "value")} | {"from": sender}
    rpc = stage.harnesses[ChainId(chain)].anvil.rpc
    # Anvil never mines a transaction whose predecessor is mined while it enters the pool.
    nonces = [("eth_getTransactionCount", [sender, block]) for block in ("latest", "pending")]
    with fail_after(30):
        while len(set(await rpc.batch(nonces))) > 1:  # noqa: ASYNC110  it polls the chain
            await trio.sleep(0.05)
    return str(await rpc.call("eth_sendTransaction", [request]))


def browser_wallet(stage: Stage, index: int) -> BrowserWallet:
    """Return the wallet of a test account. It starts on Ethereum, and is used from a thread."""
    harness, token = stage.harnesses[BASE], trio.lowlevel.current_trio_token()
    account = harness.accounts[index]

    def send(chain: int, sent: dict[str, str]) -> str:
        return trio.from_thread.run(send_as, stage, account, chain, sent, trio_token=token)

    return BrowserWallet(account, [1, BASE, ARBITRUM], signer(harness.anvil.key(index)), send)


async def with_page(visit: Callable[[str], None], *arguments: object) -> str:
    """Run a command that opens the wallet page, and call `visit` with the page's address."""

    def both() -> str:
        opened: queue.Queue[str] = queue.Queue()
        with pytest.MonkeyPatch.context() as patch, ThreadPoolExecutor() as pool:
            patch.setattr("webbrowser.open", opened.put)
            patch.setattr(page_server, "TIMEOUT_S", scaled_timeout(60))
            patch.setattr(page_server, "LAST_VIEW_S", scaled_timeout(60))
            patch.setattr(wallet_queue, "PENDING_POLL_S", 0.2)
            patch.setattr(wallet_queue, "OPEN_POLL_S", 2)
            output = pool.submit(run_keeper, *arguments, "--port", free_port())
            output.add_done_callback(lambda _: opened.put(""))
            url = opened.get()
            assert url, output.result()
            visit(url)
            return output.result()

    return await trio.to_thread.run_sync(both)
