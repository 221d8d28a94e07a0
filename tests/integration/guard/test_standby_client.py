"""The borrower's commands on two chains with real Aave, and a stand-in for a keeper's route."""

import json
import time
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

import pytest
import trio
from typer.testing import CliRunner

from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Simulation
from keeper.cli.main import app
from keeper.common.abi import calldata
from keeper.common.chains.facts import FACTS
from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.units import ChainId
from keeper.devnet import launch
from keeper.devnet.chains import free_port
from keeper.devnet.protocols.lending import deploy_lending
from keeper.node.api.status import StatusRoutes
from keeper.snapshot.queries.objects import DutyLiability, KeeperCapacity, SealedDuty, SealedStandby
from keeper.trader import Client, RefusedError
from keeper.trader.connection.session import Connection
from keeper.trader.standby.orders import Duties, with_state
from keeper.web.server import Server
from tests.support.anvil import anvil_binary, chain_of
from tests.support.protocols.aave_vault import deploy_stata, save
from tests.support.protocols.lending import CACHE
from tests.support.shared_data import ROOT

__all__ = ["anvil_binary"]
pytestmark = pytest.mark.anvil
USD, DAY = 10**6, 86_400
HUB, LOANS = ChainId(31501), ChainId(31502)
KEEPER = "0x" + "ab" * 20


class Snapshots:
    """Reports a duty for every order while `has_duty` is set."""

    def __init__(self, network):
        self.network, self.has_duty, self.capacity, self.age_s = network, False, 10**12, 0
        self.bond, self.payee, self.others = 10**12, KEEPER, []

    def accounts_of(self, owner):
        return []

    def standby(self, orders):
        now = int(time.time())
        duties = [
            SealedDuty(
                "0x" + order.hex(), KEEPER, now - 60, now + DAY, USD, 400 * USD, 10**17, self.payee
            ).json()
            for order in orders
            if self.has_duty
        ]
        network = "0x" + self.network.hex()
        more = self.others, [KeeperCapacity(KEEPER, self.bond, self.bond // 2).json()]
        first = network, now - self.age_s, self.capacity, 4 * 10**8, duties, []
        return SealedStandby(*first, *more).json()


async def test_a_borrower_quotes_locks_looks_cancels_and_escapes(
    tmp_path, anvil_binary, monkeypatch
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    async with (
        chain_of(anvil_binary, HUB) as hub,
        chain_of(anvil_binary, LOANS) as other,
        trio.open_nursery() as nursery,
    ):
        anvils = {HUB: hub, LOANS: other}
        cluster = await launch.deploy(tmp_path, anvils, 4, hourly=10**12)
        lending = await deploy_lending(cluster, CACHE, {"key": 1_245_000})
        vault = await deploy_stata(lending.aave, lending.usdc, CACHE)
        await save(vault, lending.usdc, 50_000 * USD, lending.owners["key"])
        snapshots, port = Snapshots(cluster.spec.id), free_port()
        server = Server(
            "127.0.0.1", port, StatusRoutes("live", None, None, (), lambda: snapshots).routes()
        )
        nursery.start_soon(server.serve, await server.listen(""))
        world = SimpleNamespace(
            folder=tmp_path, venue=lending.venue, vault=vault.address, snapshots=snapshots,
            api=f"http://127.0.0.1:{port}", owner=lending.owners["key"],
            admin=vault.chain.deployer,
        )  # fmt: skip
        await trio.to_thread.run_sync(borrow, world)
        nursery.cancel_scope.cancel()


def borrow(world):
    client = Client(world.folder, world.folder / "key", api=[world.api])
    check_refusals(world, client)
    order = check_commands(world, client)
    check_states(order)
    check_shares_and_escape(world, client)
    check_replaced_transactions(world)


def without(chain):
    """Make every request to a chain fail."""
    run = Connection.run

    def failing(connection, asked, work):
        if asked == chain:
            raise UnreachableError("no endpoint answered", where=f"chain {chain}")
        return run(connection, asked, work)

    return patch.object(Connection, "run", failing)


def check_refusals(world, client):
    quote = partial(client.standby.quote, 8_000, venue=world.venue)
    assert quote().problems == ()
    for changes, text in (
        ({"venue": "31502:0x" + "00" * 19 + "09"}, "is no lending venue"),
        ({"venue": "morpho_blue@base"}, "neither an Aave v3 pool nor a market"),
        ({"venue": "aave_v3@base"}, "has no chain 8453"),
        ({"vault": KEEPER}, "is not an ERC-4626 vault"),
        ({"below": "1.3"}, "the target above it"),
        ({"fee_percent": 3}, "at most 2%"),
        ({"duration": "400d"}, "within the next 366 days"),
    ):
        with pytest.raises(ConfigError, match=text):
            quote(**changes)
    assert "owes no USDC" in quote(borrower=KEEPER).problems[0]
    assert "the wallet holds 100,000" in client.standby.quote(10**5, venue=world.venue).problems[0]
    with patch.dict(FACTS, {LOANS: FACTS[137]}):
        assert "endpoints would refuse a rescue in a crash" in quote().problems[0]
    world.snapshots.capacity = 5_000 * USD
    with pytest.raises(RefusedError, match=r"locks of only \$5,000"):
        client.standby.lock(quote())
    world.snapshots.capacity, world.snapshots.age_s = 10**12, 3_600
    assert "have sealed nothing since" in quote().problems[0]
    world.snapshots.age_s, world.snapshots.bond = 0, 8_000 * USD
    assert "the largest covers a lock of $8,000" in quote().problems[0]
    world.snapshots.bond = 10**12
    assert "between $0 and $100.00" in quote().notes[0]


def check_commands(world, client):
    def keeper(line, *who):
        who = who or ("--key", str(world.folder / "key"), "--api", world.api)
        arguments = ["guard", "standby", *line.split(), "--network", str(world.folder), *who]
        result = CliRunner().invoke(app, arguments, catch_exceptions=False)
        return result.exit_code, result.stdout

    assert keeper("show")[0] == 1
    quote = json.loads(keeper(f"quote 10000 --venue {world.venue} --json")[1])
    assert (quote["terms"]["funding_chain"], quote["terms"]["premium"]) == (HUB, 1_200_000)
    assert quote["yearly"]["highest_premium_uusd"] == 438 * USD
    assert 0 < quote["yearly"]["competitive_premium_uusd"] < 438 * USD
    assert (quote["cheapest"], quote["bids"]["now"]["refusal"]) == ("repay_now", "")
    assert quote["options_uusd"]["repay_now"] < quote["options_uusd"]["published_order"] == 0
    with patch.dict(FACTS, {LOANS: FACTS[1]}):
        assert "WOULD NOT RENEW" in keeper(f"quote 1000 --premium 0.21 --venue {world.venue}")[1]
        for budget in (1_000, 10_000):
            fitted = json.loads(keeper(f"quote {budget} --venue {world.venue} --json")[1])
            assert fitted["warnings"] == []
            asked = fitted["bids"]["crash"]["asked_uusd"]
            assert asked < fitted["yearly"]["highest_premium_uusd"] < 1.4 * asked
            assert fitted["penalty_uusd"] > 100 * USD, "a miss costs more than a fill's gas"
    assert "WOULD NOT BID" in keeper(f"quote 1000 --fee 0 --venue {world.venue}")[1]
    assert quote["options_uusd"]["standby_order"] == 438 * USD, "only one keeper has a bond"
    shares = keeper(f"quote 1000 --venue {world.venue} --vault {world.vault} --source {LOANS}")[1]
    assert "WOULD NOT BID" in shares
    line = f"guard standby lock 1000 --fee 0 --below 1.001 --venue {world.venue}"
    refused = CliRunner().invoke(
        app, [*line.split(), "--network", str(world.folder), "--key", str(world.folder / "key")]
    )
    assert "WOULD NOT BID" in refused.stderr
    page = (ROOT / "docs/how-to/standby-orders.md").read_text()
    for budget in (1_000, 10_000, 100_000):
        yearly = json.loads(keeper(f"quote {budget} --venue {world.venue} --json")[1])["yearly"]
        own = yearly["server_uusd"] + yearly["rpc_uusd"]
        costs = yearly["highest_premium_uusd"], yearly["competitive_premium_uusd"], own
        assert f"| ${budget:,} | {' | '.join(f'${cost / USD:,.0f}' for cost in costs)} |" in page
    large = json.loads(keeper(f"quote 100000 --venue {world.venue} --json")[1])
    assert large["penalty_uusd"] == 5 * quote["penalty_uusd"] == 1_000 * USD
    assert large["terms"]["penalty"] == quote["terms"]["penalty"]
    as_for_weth = {
        token.asset: 2_500 * 10**8 for chain in client.connection.chains for token in chain.tokens
    }
    with patch("keeper.trader.standby.quote.prices", lambda _: as_for_weth):
        world.snapshots.capacity = 5_000 * USD
        dear = json.loads(keeper(f"quote 4 --venue {world.venue} --json")[1])
        world.snapshots.capacity = 10**12
    assert dear["terms"]["premium"] * 2_500 == quote["terms"]["premium"]
    assert dear["terms"]["penalty"] == quote["terms"]["penalty"]
    assert dear["yearly"] == pytest.approx(quote["yearly"], rel=0.01)
    assert "locks of only $5,000" in dear["problems"][0]
    with pytest.raises(RefusedError, match="liquidatable before any rescue"):
        client.standby.lock(client.standby.quote(500, venue=world.venue, below="1.001"))
    earlier = client.standby.quote(500, venue=world.venue)
    with patch.object(Connection, "watch", lambda *_: list):  # the endpoint's logs lag
        status, text = keeper(f"lock 10000 --venue {world.venue} --no-wait")
        assert (status, "NOBODY IS ON DUTY" in text) == (0, True)
        with pytest.raises(RefusedError, match="exists for this loan already"):
            client.standby.lock(earlier)
    assert "exists for this loan already" in keeper(f"quote 500 --venue {world.venue}")[1]
    assert keeper("show")[0] == 1
    status, text = keeper("show", "--owner", world.owner)
    assert (status, "UNKNOWN WHETHER ANYBODY IS ON DUTY" in text) == (1, True)
    world.snapshots.has_duty = True
    check_cover(world, client, keeper)
    check_committee(keeper)
    status, text = keeper("show")
    assert (status, "a bond of 0.1 native tokens ($400.00), a premium of 1 USDC" in text) == (
        0,
        True,
    )
    line = f"portfolio {world.owner} --venue flowkeeper --url flowkeeper={world.api} --json"
    portfolio = CliRunner().invoke(app, [*line.split(), "--network", str(world.folder)])
    assert json.loads(portfolio.stdout)["standby"]["orders"][0]["duties"][0]["keeper"] == KEEPER
    (order,) = client.standby.show()
    assert order.loan.covered_fall_ppm(0) == pytest.approx(1e6 - 1e12 / 1_245_000, abs=10)
    assert order.loan.covered_fall_ppm(10_000 * USD) == pytest.approx(598_394, abs=10)
    with without(LOANS):
        status, text = keeper("show")
        assert (status, "an unknown part of 10,000" in text) == (1, True)
        (unread,) = client.standby.show()
        assert (unread.state, unread.progress) == ("unknown", None)
    with without(HUB), pytest.raises(UnreachableError, match="locks on chain 31501 are unknown"):
        client.standby.show()
    spec = client.connection.spec
    unrelated = replace(spec.chain(LOANS), id=ChainId(31503))  # it has no endpoint
    with patch.object(Connection, "chains", [unrelated, *spec.chains]):
        assert "chain 31503 has no endpoint" in client.standby.show()[0].warnings[0]
        assert not client.standby.wait_for_duty(order.id).needs_attention
        with pytest.raises(ConfigError, match=f"to end order {order.id[:10]}, give it"):
            client.standby.cancel(wait=False)
        assert client.standby.cancel(order.id[:10], wait=False).returned is None
    assert client.standby.show()[0].state == "cancelled"
    return order


def check_cover(world, client, keeper):
    """`show` is green only once the keeper's account has the tokens, the approval and the gas."""
    connection, snapshots = client.connection, world.snapshots
    token, contract = connection.token(connection.chain(LOANS), "USDC").address, "Standby"

    def warns(text):
        status, shown = keeper("show")
        return status == 1 and text in " ".join(shown.split())

    def send(sender, data):
        call = {"from": sender, "to": "0x" + token.hex(), "data": "0x" + data.hex()}
        connection.request(LOANS, "anvil_impersonateAccount", sender)
        connection.receipt(LOANS, connection.request(LOANS, "eth_sendTransaction", call))

    assert warns("can take 10,000 USDC, and it holds 0 USDC")
    send(world.admin, calldata("mint(address,uint256)", bytes.fromhex(KEEPER[2:]), 10_000 * USD))
    assert warns("it has approved 0 USDC")
    assert warns("for 1 fill in a crash")
    connection.request(LOANS, "anvil_setBalance", KEEPER, hex(10**19))
    spender = connection.address(connection.chain(LOANS), contract)
    send(KEEPER, calldata("approve(address,uint256)", spender, 2**128))
    other = DutyLiability("0x" + "07" * 32, KEEPER, LOANS, "0x" + token.hex(), USD).json()
    snapshots.others = [other]
    assert warns("can take 10,001 USDC, and it holds 10,000 USDC")
    snapshots.others = [other | {"token": ""}]
    assert warns("UNKNOWN WHETHER THE KEEPER CAN PAY")
    snapshots.others = []
    with patch.object(
        EvmChain, "simulate", AsyncMock(return_value=Simulation(False, b"", reason="paused"))
    ):
        assert warns("the token refuses its transfers: paused")
    assert "cannot show that the keeper is running" in " ".join(keeper("show")[1].split())


def check_committee(keeper):
    """The network has had no key ceremony, so the lock saw epoch 0."""
    members, read, read_word = (
        ["0x" + digit * 40 for digit in "abcd"],
        Connection.read,
        Connection.read_word,
    )
    for new, status in ((1, 0), (2, 1)):
        answers = {0: members, 2: [*members[new:], *(f"0x{at:040x}" for at in range(new))]}

        def in_epoch_2(connection, chain, to, signature, *args, **options):
            word = read_word(connection, chain, to, signature, *args, **options)
            return 2 if signature == "current()" else word

        def roster(connection, chain, to, contract, function, *args, answers=answers):
            if function == "members":
                return (answers[args[0]],)
            return read(connection, chain, to, contract, function, *args)

        with patch.multiple(Connection, read=roster, read_word=in_epoch_2):
            shown = keeper("show")
        assert (shown[0], f"{new} joined and {new} left" in shown[1]) == (status, True)


def check_states(order):
    (duty,), terms = order.duties, order.terms

    def at(now, age_s=0, **progress):
        changed = replace(order, progress=replace(order.progress, **progress))
        return with_state(changed, Duties("", now - age_s, 0, 1, (duty,), (), (), ()), now)

    assert not at(duty.start).needs_attention
    assert "`cancel` pays them out" in at(terms.until, held=1, cancelled_at=1).warnings[0]
    assert [at(now).state for now in (duty.start - 1, duty.end, terms.until)] == [
        "no_duty", "no_duty", "ended"
    ]  # fmt: skip
    assert at(duty.start, filled=terms.budget - terms.minimum + 1).state == "spent"
    assert "no keeper has taken the duty from" in at(duty.end - 600).warnings[0]
    assert "sealed nothing" in at(duty.start, age_s=600).warnings[0]
    assert (
        "late and unfilled" in at(duty.start + 31, requested_at=duty.start, unfilled=1).warnings[0]
    )


def set_paused(world, client, paused):
    data = "0x" + calldata("setPaused(bool)", paused).hex()
    call = {"from": world.admin, "to": world.vault, "data": data}
    client.connection.receipt(LOANS, client.connection.request(LOANS, "eth_sendTransaction", call))


def check_shares_and_escape(world, client):
    quote = client.standby.quote(
        9_000, venue=world.venue, vault=world.vault, source=LOANS, premium="0.1", duration="1d"
    )
    assert quote.value == pytest.approx(9_027 / 0.9 * USD, abs=USD)
    client.standby.lock(quote)
    with without(HUB):
        line = f"guard standby show --owner {world.owner} --json --network {world.folder}"
        shown = json.loads(CliRunner().invoke(app, line.split()).stdout)
    assert ([one["id"] for one in shown["orders"]], shown["compensation_wei"]) == ([quote.id], None)
    with pytest.raises(ConfigError, match="several orders match"):
        client.standby.escape()
    with pytest.raises(RefusedError, match="without the keepers from"):
        client.standby.escape(quote.id[:10])
    for chain in (HUB, LOANS):
        client.connection.request(chain, "evm_increaseTime", 98 * DAY)
        client.connection.request(chain, "evm_mine")
    set_paused(world, client, True)
    with pytest.raises(RefusedError, match="the token rejected the transfer"):
        client.standby.escape(quote.id)
    assert [order.state for order in client.standby.show()] == ["cancelled", "unpaid"]
    set_paused(world, client, False)
    assert client.standby.escape(quote.id[2:10].upper()).returned == quote.amount
    with without(LOANS):
        client.standby.escape()
    assert client.standby.show() == []
    assert client.show().balances[0].wallet == 100_000 * USD
    assert client.standby.claim() == 0


def check_replaced_transactions(world):
    def wallet(request, _):
        """Return a hash that is never mined, as after a speed-up."""
        chain = request.pop("chainId")
        connection.request(chain, "anvil_impersonateAccount", world.owner)
        sent.append(connection.request(chain, "eth_sendTransaction", request))
        return bytes(32)

    client = Client(world.folder, address=world.owner, wallet=wallet, api=[world.api], timeout=1)
    connection, sent = client.connection, []
    quote = client.standby.quote(
        500, venue=world.venue, vault=world.vault, source=LOANS, duration="1d"
    )
    assert client.standby.lock(quote, force=True) == sent[-1]
    assert client.standby.cancel(quote.id, wait=False).transaction == sent[-1]
    connection.request(LOANS, "evm_increaseTime", 10 * DAY)
    connection.request(LOANS, "evm_mine")
    assert client.standby.escape(quote.id).returned == quote.amount
