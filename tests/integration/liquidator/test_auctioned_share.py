"""`venue add`, `doctor` and `status` give the share of the debt behind an auctioned feed."""

import json
import re

import pytest
import trio

from keeper.devnet.cluster import KeeperProcess
from keeper.liquidator import doctor as liquidator
from keeper.node.doctor.finding import Grade
from keeper.settings import config
from keeper.transactions.sessions.session import open_session
from tests.support.anvil import anvil_binary
from tests.support.liquidator.new_user import PASSWORD, PLACE, newcomer
from tests.support.protocols.lending import ETHER, USD
from tests.support.protocols.price_oracles import feed_proxy, svr_feed
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
__all__ = ["anvil_binary"]
SHARE = r"25 % of the debt is behind auctioned price feeds .* update in about [\d,]+ ms"


async def test_three_commands_give_the_auctioned_share(anvil_binary, tmp_path, monkeypatch):
    monkeypatch.setenv("KEEPER_PASSWORD", PASSWORD)
    async with newcomer(anvil_binary, tmp_path) as user:
        market, harness = user.made, user.made.harness

        async def types(line):
            return " ".join((await user.types(f"keeper {line} --home ~/keeper")).split())

        token = await harness.token("SOLD", 18)
        proxy = await feed_proxy(harness, await svr_feed(harness, market.feed))
        await market.aave.list_reserve(token, proxy, (8_000, 8_300, 10_500))
        await market.aave.borrow(harness.accounts[3], token, 10 * ETHER, market.usdc, 5_300 * USD)
        init = "keeper init ~/keeper --standalone --quick-keys --rpc 8453=https://…"
        await user.types(user.init(init))

        added = await types(f"venue add {PLACE} --set poll_s=0.1")
        assert re.search(SHARE, added)
        assert re.search("ordinary feed.*auctioned feed", added)

        # The doctor refuses an old head, and `--strict` fails on any other grade.
        await harness.anvil.rpc.call("evm_setIntervalMining", [1])
        findings = json.loads(await types("doctor --json"))
        (finding,) = [row for row in findings if row["check"] == "liquidator"]
        assert re.search(SHARE, finding["says"])
        assert finding["grade"] == Grade.OK

        keeper = KeeperProcess(0, tmp_path / "keeper", user.port, 0)
        try:
            await keeper.start()
            with fail_after(60):
                while not (((await keeper.status() or {}).get("desks") or [{}])[0]).get(
                    "auctioned_ppm"
                ):
                    await harness.anvil.mine()
                    await trio.sleep(0.1)
            assert re.search(SHARE, await types("status"))
            status = await keeper.status()
        finally:
            await keeper.stop()

    # The chain has stopped, so only a keeper's status has the share.
    settings = config.load(tmp_path / "keeper")
    async with open_session(settings.endpoints) as session:
        (reported,) = await liquidator.examine(session, settings, status)
        (unread,) = await liquidator.examine(session, settings, None)
    assert re.search(SHARE, reported.message)
    assert "auctions were not checked" in unread.message
    assert (unread.grade, unread.is_note) == (Grade.OK, True)
