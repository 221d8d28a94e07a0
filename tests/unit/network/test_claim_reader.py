"""Every amount that a contract holds for a keeper is listed, and a failed read is not a zero."""

from contextlib import closing
from dataclasses import replace
from itertools import product
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from keeper.bridges.port import Crossing
from keeper.bridges.shipment_store import ShipmentStore
from keeper.bridges.shipments import Shipment, ShipmentState
from keeper.common.abi import word
from keeper.common.errors import RemoteFault
from keeper.common.formatting import utc_time
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.contracts import encode_call
from keeper.contracts.records.events import GIVEN_TOPIC
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.network.claim_reader import read_claims
from keeper.network.claims import ClaimKind
from keeper.network.live.income import delivery_entry
from keeper.network.margin_requests import MarginRequest, add_request
from keeper.network.runners.standby.payouts import StandbyPayouts
from keeper.node.income.ledger import IncomeLedger
from keeper.settings import network
from keeper.snapshot.archive import Archive
from keeper.snapshot.competition.payout import PayoutRule
from keeper.snapshot.competition.payout_state import PayoutState
from keeper.snapshot.competition.reward_shares import RewardShare
from keeper.snapshot.competition.track_records import TrackRecord
from tests.support.models.clearing import NETWORK, USD, USDC, WETH, A, B, ClearingEnv, address

OPERATOR, FILLER, ORDER = b"o" * 20, b"f" * 20, b"r" * 32
ACCOUNT, TOKEN = NETWORK.account(OPERATOR), NETWORK.chain(A).tokens[0].address
COMMITTEE = system_account(NETWORK, SystemAccount.COMMITTEE)
PROTOCOL = system_account(NETWORK, SystemAccount.PROTOCOL)


class Contracts:
    """One chain, on which every view function returns zeros unless it is given an answer."""

    def __init__(self) -> None:
        self.answers, self.logs, self.now_s = dict[bytes, bytes](), [], 9

    def answer(self, function: str, arguments: tuple, *results: int | bytes) -> None:
        self.answers[encode_call(*function.split("."), *arguments)] = words(*results)

    async def head(self):
        return SimpleNamespace(ref=SimpleNamespace(number=9), timestamp=self.now_s)

    async def calls(self, reads, block):
        outputs = (self.answers.get(read.data, bytes(512)) for read in reads)
        return [SimpleNamespace(ok=bool(output), output=output) for output in outputs]

    async def history(self, *query):
        return self.logs


def words(*values: int | bytes) -> bytes:
    return b"".join(
        word(value) if isinstance(value, bytes) else value.to_bytes(32) for value in values
    )


@pytest.fixture
def chains():
    return {chain.id: Contracts() for chain in NETWORK.chains}


@pytest.fixture
def read(tmp_path, monkeypatch, chains):
    def completed(chain):
        added = {name: address(chain.id, name) for name in ("Intents", "Standby")}
        return replace(chain, contracts=tuple((dict(chain.contracts) | added).items()))

    spec = replace(NETWORK, chains=tuple(map(completed, NETWORK.chains)))
    monkeypatch.setattr(network, "load", lambda _: spec)
    settings = SimpleNamespace(home=tmp_path, store_file=tmp_path / "keeper.db", network_file=None)
    session = SimpleNamespace(read=lambda chain, work: work(chains[chain]))

    async def read(operator=OPERATOR, row=lambda claim: (claim.kind, claim.chain, claim.units)):
        claims, errors = await read_claims(
            session, settings, {"operator": operator, "guard": FILLER}
        )
        return [row(claim) for claim in claims], errors

    return read


async def test_unpaid_work_is_listed_on_the_chain_that_pays_it(tmp_path, chains, read):
    with closing(Store(tmp_path / "keeper.db")) as store:
        IncomeLedger(store).book(delivery_entry(ORDER, A, 5 * USD, 0))
        StandbyPayouts({}, {}, None, None, store, FILLER).expect({ORDER: A})
    assert await read() == ([], {})
    chains[B].answer("Perps.realised", (ACCOUNT,), 20 * USD)
    chains[A].answer("Intents.orders", (ORDER,), 1, TOKEN, 1_005 * USD, *[0] * 8)
    chains[A].answer("Intents.owed", (FILLER, TOKEN), 7 * USD)
    chains[B].answer("Standby.earned", (ORDER, FILLER), 300 * USD)
    chains[A].answer("Standby.claimed", (ORDER, FILLER), 100 * USD, 0)
    chains[A].answer("Standby.unpaid", (ORDER, FILLER), 40 * USD)
    claims, _ = await read()
    assert claims == [
        ("unpaid_bonuses", B, 20 * USD),
        ("unpaid_deliveries", A, 1_005 * USD),
        ("refused_payment", A, 7 * USD),
        ("unpaid_standby_fills", A, 240 * USD),
    ]


async def test_a_withdrawal_stays_listed_while_the_vault_delays_it(tmp_path, chains, read):
    vault, leaf = NETWORK.chain(A).vault, b"l" * 32
    add_request(tmp_path, MarginRequest(A, vault, TOKEN, 9 * USD, FILLER, 1, 1))
    topics, data = (GIVEN_TOPIC, leaf, ACCOUNT), words(1, 0, TOKEN, 9 * USD)
    chains[A].logs = [SimpleNamespace(address=vault, topics=topics, data=data)]
    assert await read() == ([], {})
    chains[A].answer("Vault.queued", (leaf,), 99, *[0] * 9)
    assert await read() == ([("queued_payment", A, 9 * USD)], {})


async def test_a_failed_read_is_reported_and_does_not_hide_the_other_chain(chains, read):
    chains[B].answer("Perps.realised", (ACCOUNT,))
    chains[A].answer("Vault.balance_of", (NETWORK.account(OPERATOR, 3), TOKEN), USD)
    assert await read() == ([("margin_account", A, USD)], {B: "Perps.realised failed"})


@pytest.mark.parametrize(
    ("state", "left_ms", "is_listed"),
    [("wanted", 2, True), ("sent", 2, True), ("arrived", 2, False), ("dropped", 0, False)],
)
async def test_a_transfer_is_listed_until_it_ends(tmp_path, read, state, left_ms, is_listed):
    shipment = Shipment(
        ORDER, b"task", Crossing(A, B, b"USDC"), bytes(20), b"", 9 * USD, 8 * USD, 9 * USD, 1, 1, 1,
        state=ShipmentState(state), left_ms=left_ms,
    )  # fmt: skip
    with closing(Store(tmp_path / "keeper.db")) as store:
        ShipmentStore(store).put(shipment)
    assert await read() == ([(ClaimKind.TRANSFER, B, 9 * USD)] * is_listed, {})


@pytest.mark.parametrize(("new_number", "failed"), [(9, []), (8, [A])])
async def test_a_replaced_head_is_read_anew_but_not_at_an_older_block(
    chains, read, new_number, failed
):
    contracts = chains[A]
    removed = SimpleNamespace(ref=SimpleNamespace(number=9, hash=b"removed"), timestamp=9)
    new = SimpleNamespace(ref=SimpleNamespace(number=new_number, hash=b"new"), timestamp=9)
    answer = contracts.calls

    async def calls(reads, block):
        if block is removed.ref:
            raise RemoteFault("endpoints", Reason.MISSING_BLOCK, "no such block")
        return await answer(reads, block)

    contracts.head = AsyncMock(side_effect=[removed, new])
    contracts.calls = calls
    _, errors = await read()
    assert list(errors) == failed


async def test_the_payments_are_searched_up_to_a_new_head_after_a_reorg(tmp_path, chains, read):
    add_request(tmp_path, MarginRequest(A, NETWORK.chain(A).vault, TOKEN, 9 * USD, FILLER, 1, 1))
    removed = SimpleNamespace(ref=SimpleNamespace(number=9, hash=b"removed"), timestamp=9)
    new = SimpleNamespace(ref=SimpleNamespace(number=9, hash=b"new"), timestamp=9)

    async def history(vaults, first, last, topics):
        if last is removed.ref:
            raise RemoteFault("endpoints", Reason.MISSING_BLOCK, "no such block")
        return []

    chains[A].head = AsyncMock(side_effect=[removed, new])
    chains[A].history = history
    assert await read() == ([], {})


def earning_member():
    """Return a network whose reward accounts hold $40, one ether and a surplus of $8."""
    env = ClearingEnv(rules=(PayoutRule(),))
    env.deposit(COMMITTEE, A, 40 * USD)
    env.chains[B].set_balance(COMMITTEE, env.token(B, WETH), 10**18)
    env.deposit(PROTOCOL, A, 8 * USD)
    env.view()
    return env


@pytest.fixture
def rewards(tmp_path, chains, read):
    """Return a function that lists the first member's claims at a model's last view."""

    async def rewards(env, later_s=0):
        with closing(Store(tmp_path / "keeper.db")) as store:
            Archive(store).add(env.snapshot.root, env.snapshot, 0)
        for chain, contracts in chains.items():
            contracts.now_s = env.snapshot.cut[chain].timestamp + later_s
            contracts.answer(
                "Committee.members", (env.snapshot.header.epoch,), 32, 4, *env.addresses
            )
            for pool, asset in product((COMMITTEE, PROTOCOL), (USDC, WETH)):
                held = env.balance(pool, chain, asset)
                contracts.answer("Vault.balance_of", (pool, env.token(chain, asset)), held)
        claims, errors = await read(env.addresses[0], lambda claim: (claim.kind, claim))
        assert not errors
        return dict(claims)

    return rewards


async def test_a_reward_is_listed_before_its_payout_and_until_it_arrives(rewards):
    usd = 512
    env = earning_member()
    (claim,) = (await rewards(env)).values()
    assert (claim.kind, claim.units) == ("next_payout", usd * USD)
    assert utc_time(NETWORK.genesis_time_ms // 1000 + 60) in claim.remedy
    decisions = env.view(skip=env.parameters.competition.reward_ticks).decisions
    for _ in range(2):
        (claim,) = (await rewards(env)).values()
        assert (claim.kind, claim.units) == ("unpaid_rewards", usd * USD)
        env.view()
    for decision in decisions:
        env.bring(decision)
    env.view()
    assert not await rewards(env)


async def test_a_stopped_keeper_does_not_expect_a_past_payout_for_ever(rewards):
    env = earning_member()
    assert "start the keeper" in (await rewards(env, 86_400))["next_payout"].remedy
    assert not await rewards(env, 14 * 86_400)


async def test_a_refund_stays_an_unpaid_reward_if_the_next_payout_covers_it(rewards):
    env = earning_member()
    me, place = env.addresses[0], (A, NETWORK.chain(A).vault, PROTOCOL, env.token(A))
    payouts = PayoutState(
        track_records={me: TrackRecord(gas=11 * USD)}, waiting=(RewardShare(*place, me, USD, USD),)
    )
    state = env.snapshot.state
    state = replace(state, rules={**state.rules, "payout": payouts.encode()})
    header = replace(env.snapshot.header, book_hash=state.hash())
    env.snapshot = replace(env.snapshot, state=state, header=header)
    (claim,) = (await rewards(env)).values()
    assert (claim.kind, claim.units) == ("unpaid_rewards", 11 * USD)
    assert "can refund 8 USD" in claim.remedy


@pytest.mark.parametrize(("uusd", "is_paid"), [(9_999, False), (10_000, True)])
async def test_an_amount_below_every_minimum_is_not_promised(chains, rewards, uusd, is_paid):
    env = earning_member()
    chains[B].answer("Perps.realised", (NETWORK.account(env.addresses[0]),), uusd)
    remedy = (await rewards(env))["unpaid_bonuses"].remedy
    assert ("pays this" in remedy, "below 0.01 USD" in remedy) == (is_paid, not is_paid)
