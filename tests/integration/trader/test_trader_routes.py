"""A trader's transfers over bridges: the choice of a route, its cost, and interruptions."""

import json
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count
from unittest.mock import patch

import pytest
from eth_account import Account
from typer.testing import CliRunner

from keeper.bridges.port import BridgeCall
from keeper.chain.evm.client import EvmChain
from keeper.cli.main import app
from keeper.common.abi import calldata
from keeper.common.errors import ConfigError
from keeper.trader import RefusedError, StillPendingError
from keeper.trader.connection.errors import refusal
from keeper.trader.connection.session import Connection, hex_of
from keeper.trader.intents.intent import IntentStore
from keeper.transactions.sessions.notes import PendingTransactions
from tests.support.bridges.chains import ETHEREUM, OTHER_ROLLUP, ROLLUP, bridged_chains
from tests.support.chains.trader_chains import KEY, USD, reverting

pytestmark = pytest.mark.anvil
PAYEE = b"\x77" * 20


@pytest.fixture(scope="module")
def chains(tmp_path_factory):
    with bridged_chains(tmp_path_factory.mktemp("network"), all_bridges=True) as running:
        yield running


@pytest.fixture
def client(chains, tmp_path):
    with chains.scenario(tmp_path) as trader:
        chains.link.request(ROLLUP, "anvil_setNonce", hex_of(PAYEE), "0x1")
        yield trader


def plan(client, amount=10_000, **options):
    defaults = {"chain": OTHER_ROLLUP, "source": ROLLUP, "to": hex_of(PAYEE), "via": "best"}
    return client.plan_delivery(amount, **defaults | options)


def reasons(intent):
    return {route.name: route.reason for route in intent.routes}


def with_wallet(chains, after_send=lambda: None, **options):
    account = Account.from_key(KEY)

    def wallet(request, _):
        chain = request["chainId"]
        nonce = chains.link.request(chain, "eth_getTransactionCount", account.address, "pending")
        rest = {"nonce": nonce, "gas": 900_000, "gasPrice": chains.gas_wei[chain]}
        raw = account.sign_transaction(request | rest).raw_transaction
        sent = chains.mined(chain, "eth_sendRawTransaction", hex_of(bytes(raw)))
        after_send()
        return sent

    return chains.client(None, address=account.address, wallet=wallet, **options)


@pytest.mark.parametrize("signer", ["key", "wallet"])
@pytest.mark.parametrize("via", ["cctp:fast", "cctp:standard", "across", "ccip", "hyperlane"])
def test_each_bridge_delivers_the_exact_amount_within_the_confirmed_cost(
    chains, client, via, signer
):
    intent, before = plan(chains.client(bridges=chains.sections), via=via), chains.wealth(client)
    sender = chains.client(bridges={}) if signer == "key" else with_wallet(chains, bridges={})
    assert sender.execute(intent).state == "completed", intent
    assert chains.tokens(OTHER_ROLLUP, PAYEE) == 10_000 * USD
    assert 0 < before - chains.wealth(client) - 10_000 * USD <= intent.fees_uusd + intent.gas_uusd
    assert intent.routes[0].refundable == (via == "across")
    assert "cost: up to" in str(intent)


def test_the_deadline_and_the_accepted_trust_change_the_choice(client):
    assert reasons(plan(client)) == {
        "cctp:standard": "",
        "across": "it costs $0.99 more",
        "cctp:fast": "it costs $1.31 more",
        "keepers": "it costs $20.10 more",
    }
    urgent = reasons(plan(client, within="1m"))
    assert (urgent["across"], urgent["cctp:standard"]) == ("", "it takes longer than 60 s")
    assert urgent["keepers"].startswith("only a keeper that fills early")
    assert plan(client, within="1m", via="keepers").expected_s == 15
    wary = reasons(plan(client, trust="optimistic"))
    assert (wary["across"], wary["keepers"]) == ("", "its trust model is weaker than optimistic")


def test_a_pause_an_exhausted_allowance_and_an_outage_change_the_choice(chains, client):
    pool = bytes.fromhex(chains.sections["across"]["chains"][str(ROLLUP)]["pool"][2:])
    chains.attesters[ROLLUP].fee_ppm = 50
    assert plan(client, within="1m").routes[0].name == "cctp:fast"
    chains.attesters[ROLLUP].allowance = 9_000
    found = reasons(plan(client, within="1m"))
    assert (found["across"], found["cctp:fast"][:15]) == ("", "only 9,000 USDC")
    chains.send(BridgeCall(ROLLUP, pool, calldata("pauseDeposits(bool)", True)))
    with pytest.raises(RefusedError, match=r"no route delivers.*deposits are paused"):
        plan(client, within="1m")
    assert plan(client, 100).routes[0].name == "cctp:standard"
    chains.attesters[ROLLUP].status = 403
    assert [step.action for step in plan(client).steps] == ["order"]


def test_dear_or_missing_gas_changes_the_route_and_the_origin(chains, client):
    assert plan(client, source=None).routes[0].origin == ROLLUP
    chains.set_gas(ROLLUP, 100)
    assert plan(client, source=None).routes[0].origin == ETHEREUM
    chains.set_gas(OTHER_ROLLUP, 100)
    assert plan(client).routes[0].name == "across"
    chains.set_gas(OTHER_ROLLUP)
    chains.link.request(OTHER_ROLLUP, "anvil_setBalance", client.address, "0x0")
    assert "to deliver the transfer" in reasons(plan(client))["cctp:standard"]


def test_a_lane_for_another_token_is_not_used(chains, client):
    section = json.loads(json.dumps(chains.sections["across"]))
    token = chains.link.chain(OTHER_ROLLUP).tokens[0].address
    code = chains.link.request(OTHER_ROLLUP, "eth_getCode", hex_of(token), "latest")
    chains.link.request(OTHER_ROLLUP, "anvil_setCode", hex_of(PAYEE), code)
    for slot in map(hex, range(12)):
        value = chains.link.request(OTHER_ROLLUP, "eth_getStorageAt", hex_of(token), slot, "latest")
        chains.link.request(OTHER_ROLLUP, "anvil_setStorageAt", hex_of(PAYEE), slot, value)
    chains.link.request(OTHER_ROLLUP, "evm_mine")
    section["chains"][str(OTHER_ROLLUP)]["token"] = hex_of(PAYEE)
    assert "not the network's" in reasons(plan(chains.client(bridges={"copy": section})))["copy"]


def test_an_unchanged_command_keeps_its_route_and_names_a_better_one(chains, client, tmp_path):
    words = ["trade", "intent", "deliver", "10000", f"--chain={OTHER_ROLLUP}", "--dry", "--json"]
    words += [f"--network={chains.folder}", f"--key={chains.folder / 'key'}"]

    def run(*more):
        result = CliRunner().invoke(app, [*words, *more], env={"XDG_STATE_HOME": str(tmp_path)})
        return json.loads(result.stdout)

    intent = run()
    assert intent["steps"][0]["action"] == "order"
    assert intent["notes"][0].startswith("a better route is cctp:standard")
    assert run(f"--bridges={tmp_path}/absent")["notes"][0].startswith("no bridge was compared")
    assert run("--via=Best", "--trust=bonded")["routes"][0]["name"] == "across"


def test_bad_options_name_their_cause(client):
    for options, cause in (
        ({"via": "acros"}, "choose one of best, keepers, across, cctp:fast"),
        ({"trust": "high"}, "not a trust model"),
        ({"via": "keepers", "trust": "optimistic"}, "trust model is bonded"),
        ({"via": "across", "fee": 1}, "sets its own fee"),
        ({"within": 1}, "not between 10 seconds"),
        ({"to": "0x" + "00" * 20}, "zero address"),
    ):
        with pytest.raises(ConfigError, match=cause):
            plan(client, **options)


def test_a_withdrawal_takes_the_cheapest_origin_and_combines_several(chains, client):
    for chain, amount in ((ROLLUP, 1_000), (ETHEREUM, 2_000), (OTHER_ROLLUP, 100)):
        client.deposit(amount, chain=chain)
    options = {"chain": OTHER_ROLLUP, "to": hex_of(PAYEE), "via": "best", "within": "1m"}
    assert client.plan_withdrawal(500, **options).routes[0].origin == ROLLUP
    intent = client.execute(client.plan_withdrawal(2_500, **options))
    assert [step.chain for step in intent.steps if step.action == "bridge"] == [ETHEREUM, ROLLUP]
    assert chains.tokens(OTHER_ROLLUP, PAYEE) == 2_500 * USD, intent


@pytest.mark.parametrize("via", ["across", "cctp:fast", "keepers"])
def test_the_most_that_can_arrive_is_offered_and_accepted_and_leaves_no_dust(chains, client, via):
    client.deposit("8100.123456", chain=ROLLUP)
    withdrawal = partial(client.plan_withdrawal, chain=OTHER_ROLLUP, via=via)
    with pytest.raises(RefusedError) as refused:
        withdrawal(9_000)
    typed, most = withdrawal(refused.value.remedy.split()[-2]), withdrawal("max")
    assert typed.goal == most.goal
    assert [plan.steps[0].terms["amount"] for plan in (typed, most)] == ["8100123456"] * 2
    before = chains.tokens(ROLLUP, client.connection.owner)
    assert client.execute(most, wait=via != "keepers").state in ("completed", "waiting")
    assert chains.tokens(ROLLUP, client.connection.owner) == before


@pytest.mark.parametrize(
    ("chain", "cause"), [(ROLLUP, "than you confirmed"), (OTHER_ROLLUP, "has risen")]
)
def test_nothing_is_sent_above_the_confirmed_cost(chains, client, chain, cause):
    intent, before = plan(client, 100, via="across"), chains.wealth(client)
    chains.set_gas(chain, 5)
    assert client.execute(intent).state == "failed"
    assert cause in intent.detail
    assert chains.wealth(client) == before


def test_a_claim_that_is_too_dear_or_unaffordable_can_be_resumed(chains, client):
    intent = client.execute(plan(client), wait=False)
    assert intent.state == "interrupted"
    chains.set_gas(OTHER_ROLLUP, 10)
    with pytest.raises(StillPendingError, match="more gas than you confirmed"):
        client.execute(intent.id)
    chains.link.request(OTHER_ROLLUP, "anvil_setBalance", client.address, "0x0")
    with pytest.raises(StillPendingError, match=r"claim failed.*no native token"):
        client.execute(intent.id)
    chains.link.request(OTHER_ROLLUP, "anvil_setBalance", client.address, hex(10**20))
    assert client.execute(intent.id).state == "completed"


def test_a_claim_is_repeated_after_an_expired_attestation_and_after_a_reorg(chains, client):
    intent = client.execute(plan(client, via="cctp:fast"), wait=False)
    expired = refusal("Message expired and must be re-signed", OTHER_ROLLUP)
    with (
        patch.object(Connection, "send", side_effect=expired),
        patch("keeper.bridges.tracking.TrackedTransfer.renew", side_effect=Killed) as renew,
        suppress(Killed),
    ):
        client.execute(intent.id)
    assert "/v2/reattest/0x" in renew.call_args.args[0]
    with reverting(client):
        assert client.execute(intent.id).state == "completed"
    assert chains.tokens(OTHER_ROLLUP, PAYEE) == 0
    chains.client().execute(intent.id)
    assert chains.tokens(OTHER_ROLLUP, PAYEE) == 10_000 * USD


def test_status_follows_a_deposit_that_no_relayer_fills(chains, client):
    sections = {"across": chains.sections["across"] | {"api_key": "a-secret"}}
    intent = client.execute(plan(chains.client(bridges=sections), via="across"), wait=False)
    assert client.status(intent.id).state == "waiting"
    assert "a-secret" not in (client.state_dir / "intents" / f"{intent.id}.json").read_text()
    chains.link.request(OTHER_ROLLUP, "evm_mine", chains.link.head(ROLLUP).timestamp + 700)
    assert client.status(intent.id).state == "refunded"


class Killed(Exception):
    """The process has ended."""


@contextmanager
def killed_at(number):
    """End the client after its nth write or send. Yields the function that counts one."""
    effects = count(1)

    def effect():
        if next(effects) >= number:
            raise Killed

    def counted(function):
        return lambda *arguments: (function(*arguments), effect())[0]

    async def submit(chain, raw, send=EvmChain.submit):
        return (await send(chain, raw), effect())[0]

    writes = (IntentStore, "save"), (PendingTransactions, "put"), (PendingTransactions, "drop")
    with ExitStack() as stack, suppress(Killed):
        stack.enter_context(patch.object(EvmChain, "submit", submit))
        for owner, name in writes:
            stack.enter_context(patch.object(owner, name, counted(getattr(owner, name))))
        yield effect


@pytest.mark.parametrize(
    ("via", "signer"),
    [
        ("cctp:fast", "key"),
        pytest.param("across", "wallet", marks=pytest.mark.long),
        *(
            pytest.param(via, "key", marks=pytest.mark.long)
            for via in ("across", "ccip", "hyperlane")
        ),
        pytest.param("cctp:fast", "wallet", marks=pytest.mark.long),
    ],
)
def test_a_kill_at_any_write_or_send_moves_the_funds_once(chains, client, via, signer):
    owner, vault = client.connection.owner, chains.link.chain(OTHER_ROLLUP).vault
    planner = chains.client(bridges=chains.sections)
    resumer = client if signer == "key" else with_wallet(chains)

    def balances():
        places = (ROLLUP, owner), (OTHER_ROLLUP, owner), (OTHER_ROLLUP, vault)
        return [chains.tokens(*place) for place in places]

    for number in count(1):
        for chain in (ROLLUP, OTHER_ROLLUP):
            chains.set_gas(chain)  # the wallet's fixed price would exceed a plan at a fallen one
        chains.attesters[ROLLUP].fee_ppm = 130
        intent, before, has_ended = (
            plan(planner, 100, to=client.account, via=via),
            balances(),
            False,
        )
        with killed_at(number) as effect:
            (client if signer == "key" else with_wallet(chains, effect)).execute(intent)
            has_ended = True
        chains.attesters[ROLLUP].fee_ppm = 120  # a new quote gives another call
        assert resumer.execute(intent.id).state == "completed", number
        changes = [round((new - old) / USD) for new, old in zip(balances(), before, strict=True)]
        assert changes == [-100, 0, 100], number
        if has_ended:
            break
    assert number > 12
    assert client.show().balances[1].deposited == number * 100 * USD


def test_an_interrupted_intent_does_not_adopt_an_equal_transfer(chains, client):
    first, second = plan(client, via="across"), plan(client, via="across")
    with killed_at(2):
        client.execute(first)
    client.execute(second)
    client.execute(first.id)
    assert chains.tokens(OTHER_ROLLUP, PAYEE) == 20_000 * USD


def test_an_interrupted_transfer_is_discarded_only_if_it_was_not_sent(chains, client):
    unsent, sent = plan(client, via="across"), plan(client, via="across")
    for intent, number in ((unsent, 2), (sent, 4)):
        with killed_at(number) as effect:
            with_wallet(chains, effect).execute(intent)
    with_wallet(chains).discard(unsent.id)
    with pytest.raises(RefusedError, match="between chains"):
        with_wallet(chains).discard(sent.id)
    ends = [with_wallet(chains).execute(intent.id).state for intent in (unsent, sent)]
    assert (ends, chains.tokens(OTHER_ROLLUP, PAYEE)) == (["failed", "completed"], 10_000 * USD)


def test_logs_that_lag_do_not_cause_a_second_transfer(chains, client):
    intent, polls, watch = plan(client, via="across"), count(), Connection.watch
    with killed_at(4) as effect:
        with_wallet(chains, effect).execute(intent)
    with patch.object(Connection, "watch", lambda *query: watch(*query) if next(polls) else list):
        assert with_wallet(chains).execute(intent.id).state == "completed"
    assert chains.tokens(OTHER_ROLLUP, PAYEE) == 10_000 * USD
