"""Route checks name each fault of the contracts, the services or the gas before funds leave."""

from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
import trio
from eth_abi.abi import decode

from keeper.bridges import known
from keeper.bridges.port import Crossing, LaneTerms, Transfer, amount_after_fees
from keeper.bridges.quotes import GasFunds, amount_text, check_routes, token_mismatch
from keeper.bridges.services import ServiceAnswer, fetch_json, fetch_proof
from keeper.bridges.settings import bridges_of
from keeper.chain.port import BlockRef
from keeper.common.errors import ConfigError
from keeper.common.timing.background import background_tasks
from keeper.common.units import symbol
from keeper.devnet.chains import free_port
from keeper.web.server import Response, Server
from tests.unit.bridges.stub_routes import (
    ARBITRUM,
    BASE,
    FEES,
    ME,
    STRANGER,
    USD,
    chain_of,
    service,
)

DEPOSIT_TYPES = ["bytes32"] * 4 + ["uint256"] * 3 + ["bytes32", "uint32", "uint32", "bytes"]
GAS = dict.fromkeys((BASE, ARBITRUM), GasFunds(10**18, 10**9))


def bridge_of(kind, asset="USDC", origin=None, **changes):
    row = known.section(kind, asset, (BASE, ARBITRUM)) | {"service": "http://127.0.0.1:9"} | changes
    row["chains"][str(ARBITRUM)] |= origin or {}
    row = {key: value for key, value in row.items() if value is not None}
    return bridges_of({"it": row}, bytes(32), "keeper.toml")[0]


async def check(bridge, gas=GAS, approved=0, down=None, **answers):
    chains = {chain: chain_of(chain, approved) for chain in GAS}
    heads = {chain: BlockRef(chain, 1, bytes(32)) for chain in GAS if chain != down}
    route = (bridge, Crossing(ARBITRUM, BASE, bridge.asset), 0)
    return (await check_routes(chains, [route], ME, heads, gas, service(**answers)))[0]


async def test_a_fast_cctp_transfer_offers_twice_the_fee_within_the_allowance():
    quote = await check(bridge_of("cctp"), allowance=7_000.5)
    assert (quote.reason, quote.warning, quote.seconds) == ("", "", 30)
    assert (quote.terms.fee_ppm, quote.capacity, quote.balance) == (260, 7_000_500_000, 5_000 * USD)
    assert len(quote.sends(USD)) == 2
    with pytest.raises(ValueError, match=r"to 7000\.5, not 8000"):
        quote.sends(8_000 * USD)


@pytest.mark.parametrize(
    ("changes", "answers", "warning"),
    [({"fee_ppm": 100}, {}, "the fast fee is 130 ppm"), ({}, {"allowance": 4_999}, "only 4,999"),
     ({}, {"fees": FEES[1:]}, "no fast transfer")],
)  # fmt: skip
async def test_cctp_without_a_fast_transfer_is_quoted_as_slow(changes, answers, warning):
    quote = await check(bridge_of("cctp", **changes), **answers)
    assert (quote.reason, quote.seconds) == ("", 19 * 60)
    assert warning in quote.warning


@pytest.mark.parametrize(
    ("kind", "origin", "situation", "reason"),
    [
        ("cctp", {}, {"status": 403}, "attestation service is unavailable: it answered HTTP 403"),
        ("cctp", {}, {"fees": {"error": 1}}, "unknown format"),
        ("cctp", {"domain": 2}, {}, "domain of arbitrum (42161) is 3, but 2 is configured"),
        ("cctp", {"token": "0x" + known.tokens(ARBITRUM)["USDC.e"].hex()}, {}, "bridged USDC.e"),
        ("cctp", {}, {"gas": GAS | {BASE: GasFunds(0, 10**9)}}, "needs 0.000297 ETH on base"),
        ("cctp", {}, {"down": BASE}, "no RPC endpoint of base (8453) answers"),
        ("across", {}, {"status": 401}, "set api_key and integrator_id in"),
        ("across", {}, {"ppm": 2_500}, "2500 ppm, above fee_ppm = 2000"),
        ("across", {}, {"instant": 0}, "relayers have no funds"),
    ],
)  # fmt: skip
async def test_an_unusable_route_is_named(kind, origin, situation, reason):
    quote = await check(bridge_of(kind, origin=origin), **situation)
    assert reason in quote.reason
    with pytest.raises(ValueError, match="unusable"):
        quote.sends(USD)


async def test_across_offers_the_suggested_fee_and_needs_no_gas_at_the_destination():
    quote = await check(bridge_of("across"), gas=GAS | {BASE: GasFunds(0, 10**9)})
    assert (quote.reason, quote.seconds, quote.capacity) == ("", 45, 20_000 * USD - 1)
    assert (quote.terms.fee_ppm, quote.terms.fee_fixed) == (375, 2 * USD)
    assert amount_after_fees(quote.terms, quote.min_amount) > 0


@pytest.mark.parametrize(("dollars", "offered"), [(1, 62_500), (500, USD // 2), (9_000, 2 * USD)])
async def test_an_across_deposit_has_a_reserve_for_dearer_gas(dollars, offered):
    bridge = bridge_of("across")
    crossing, ceiling = Crossing(ARBITRUM, BASE, bridge.asset), LaneTerms(2 * USD, 2_000)
    quote = await bridge.service_quote(crossing, dollars * USD, ceiling, service())
    assert quote.terms.fee_fixed == offered


async def test_an_across_deposit_without_calls_does_not_pay_for_their_gas():
    quote = await check(bridge_of("across"))
    assert quote.can_call
    bridge = quote.bridge
    offer = await bridge.service_quote(quote.crossing, USD, LaneTerms(2 * USD, 2_000), service())
    assert (offer.terms.fee_fixed, offer.plain.terms.fee_fixed) == (62_500, 12_500)
    assert (quote.plain.reason, quote.unusable("no gas").plain.reason) == ("", "no gas")


def current_across(seen, quote_status=200, legacy_status=200, fill_ms=40_500, limits=None):
    """Return Across's two APIs. Both need the key, and the legacy one needs the integrator ID too.

    The current one refuses unknown fields. A `legacy_status` of None answers with other JSON.
    """
    legacy = service(legacy_status)

    async def fetch(method, url, headers=None, body=None):
        seen.append(url)
        is_legacy = not url.startswith("https://api.across.to/v1/")
        if headers != {"authorization": "Bearer key"} or (is_legacy and "integratorId=" not in url):
            return ServiceAnswer(error="it answered HTTP 401", status=401)
        if is_legacy and legacy_status is None:
            return ServiceAnswer({"message": "deprecated"})
        if is_legacy:
            return await legacy(method, url)
        if urlsplit(url).path == "/v1/capabilities":
            names = {pair.partition("=")[0] for pair in urlsplit(url).query.split("&")}
            assert names == {
                "originChainId",
                "originToken",
                "destinationChainId",
                "destinationToken",
            }
            return ServiceAnswer({"capabilities": {"limits": limits} if limits else {}})
        assert method == "POST"
        assert set(body) == {"origin", "destination", "amountType"}
        assert set(body["origin"]) == {"token", "amount", "depositor"}
        assert body["destination"]["token"]["chainId"] == BASE
        if quote_status != 200:
            return ServiceAnswer(error=f"it answered HTTP {quote_status}", status=quote_status)
        amount = int(body["origin"]["amount"])
        fee = 20_000 + amount // 10_000
        return ServiceAnswer(
            {
                "destination": {"amount": str(amount - fee)},
                "expectedFillTimeMs": fill_ms,
                "nextActions": [{"kind": "send_transaction", "to": STRANGER, "data": "0x66"}],
                "fee": {"totalFee": {"amount": str(fee), "amountUsd": str(fee / USD)}},
                "gasEstimates": [
                    {"effect": "included_in_transfer_fee", "amountUsd": "0.02"},
                    {"effect": "paid_by_wallet", "amountUsd": "5"},
                ],
            }
        )

    return fetch


async def across_quote(fetch, **changes):
    """Return the quote for 1,000 USDC from Across's own service."""
    settings = {"service": None, "api_key": "key", "integrator_id": "0x00AB"} | changes
    bridge = bridge_of("across", **settings)
    (quote,) = await check_routes(
        {chain: chain_of(chain, 0) for chain in GAS},
        [(bridge, Crossing(ARBITRUM, BASE, bridge.asset), 1_000 * USD)],
        ME, {chain: BlockRef(chain, 1, bytes(32)) for chain in GAS}, GAS, fetch,
    )  # fmt: skip
    return quote


@pytest.mark.parametrize(
    ("quote_status", "legacy_status", "fill_ms", "expected"),
    [
        (200, 200, 40_500, (375, USD, 45)),
        (401, 200, 40_500, (375, USD, 45)),
        (200, 410, 40_500, (2_000, USD, 41)),
        (200, None, 40_500, (2_000, USD, 41)),
        (200, 410, 1_200_000, (2_000, 2 * USD, 30)),
    ],
)
async def test_the_current_api_of_across_never_lowers_the_rate_of_a_deposit(
    quote_status, legacy_status, fill_ms, expected
):
    """It prices Across's own route: 100 ppm here, where relayers ask 300, or a slower bridge."""
    seen = []
    quote = await across_quote(current_across(seen, quote_status, legacy_status, fill_ms))
    assert (quote.terms.fee_ppm, quote.terms.fee_fixed, quote.seconds) == expected
    assert (quote.reason, bool(quote.warning)) == ("", legacy_status != 200)
    assert all(("integratorId=0x00ab" in url) != ("/v1/" in url) for url in seen)
    assert quote.sends(500 * USD)[-1].data.endswith(bytes.fromhex("1dc0de00ab"))


async def test_a_silent_legacy_api_is_asked_once_before_the_current_one():
    seen = []
    quote = await across_quote(current_across(seen, legacy_status=0))
    assert [urlsplit(url).path for url in seen] == ["/api/limits", "/v1/capabilities", "/v1/quotes"]
    assert (quote.reason, quote.seconds) == ("", 41)


@pytest.mark.parametrize("fill_ms", [40_500, 1_200_000])
@pytest.mark.parametrize(
    ("limits", "dollars"),
    [
        ({"min": {"amount": "1"}, "max": {"amount": str(600 * USD)}}, 600),
        ({"max": str(700 * USD)}, 700),
    ],
)
async def test_the_limits_of_the_current_api_bound_a_deposit(limits, dollars, fill_ms):
    quote = await across_quote(current_across([], 200, 410, fill_ms, limits))
    assert (quote.reason, quote.capacity) == ("", dollars * USD)


@pytest.mark.parametrize(
    ("changes", "advice"),
    [({"api_key": ""}, "set api_key in"), ({"api_key": "old"}, "check api_key in"),
     ({"api_key": "old", "integrator_id": ""}, "set integrator_id in")],
)  # fmt: skip
async def test_a_refusal_by_across_names_the_setting(changes, advice):
    assert advice in (await across_quote(current_across([]), **changes)).warning


async def test_a_key_without_an_integrator_id_is_quoted_by_the_current_api():
    quote = await across_quote(current_across([]), integrator_id="")
    assert (quote.reason, quote.terms.fee_ppm, quote.seconds) == ("", 2_000, 41)
    assert "set integrator_id in" in quote.warning


@pytest.mark.parametrize("legacy_status", [200, 410])
async def test_a_deposit_takes_no_relayer_deadline_or_call_from_a_quote(legacy_status):
    quote = await across_quote(current_across([], legacy_status=legacy_status), patience_s=900)
    approval, deposit = quote.sends(500 * USD)
    assert (approval.to, deposit.to) == (quote.token_in, quote.bridge.address(quote.crossing))
    assert decode(DEPOSIT_TYPES, deposit.data[4:])[7:10] == (bytes(32), 900, 0)


def test_an_integrator_id_has_two_bytes():
    with pytest.raises(ConfigError, match="two bytes"):
        bridge_of("across", integrator_id="0xabc")


async def test_an_across_fee_never_exceeds_the_ceiling():
    bridge = bridge_of("across")
    (quote,) = await check_routes(
        {chain: chain_of(chain, 0) for chain in GAS},
        [(bridge, Crossing(ARBITRUM, BASE, bridge.asset), 0)],
        ME, {chain: BlockRef(chain, 1, bytes(32)) for chain in GAS}, GAS, service(gas=USD),
    )  # fmt: skip
    for amount in (quote.min_amount, quote.capacity):
        assert (
            amount - amount_after_fees(quote.terms, amount) <= 2 * USD + amount * 2_000 // 10**6 + 1
        )
    assert quote.min_amount > 1_000 * USD
    assert "the smallest deposit is larger" in quote.warning


async def test_an_across_section_without_a_service_falls_back_to_its_fee_and_warns():
    quote = await check(bridge_of("across", service=None), status=403)
    assert (quote.reason, quote.terms.fee_ppm) == ("", 2_000)
    assert "HTTP 403" in quote.warning


async def test_a_weth_route_requires_the_handler():
    quote = await check(bridge_of("across", "WETH"))
    deposit = decode(DEPOSIT_TYPES, quote.sends(500 * USD)[-1].data[4:])
    assert deposit[1][12:] == quote.bridge.handler(quote.crossing)
    assert decode(["((address,bytes,uint256)[],address)"], deposit[-1]) == (((), "0x" + ME.hex()),)
    row = known.section("across", "WETH", (BASE, ARBITRUM)) | {"service": "http://127.0.0.1:9"}
    del row["chains"][str(BASE)]["handler"]
    assert "as the native token" in (await check(*bridges_of({"it": row}, b"", ""))).reason


async def test_a_leftover_allowance_is_reset_first():
    reset, approve, _ = (await check(bridge_of("across", "USDT"), approved=5)).sends(9 * USD)
    assert (reset.to, reset.data[:36], reset.data[36:]) == (
        approve.to,
        approve.data[:36],
        bytes(32),
    )


def test_a_debt_in_bridged_usdc_is_named():
    bridge, tokens = bridge_of("cctp"), known.tokens(BASE)
    crossing = Crossing(ARBITRUM, BASE, symbol("USDC"))
    assert "debt is in bridged USDbC" in token_mismatch(bridge, crossing, tokens["USDbC"], "USDbC")
    assert not token_mismatch(bridge, crossing, tokens["USDC"], "USDC")
    assert not token_mismatch(bridge, crossing, tokens["WETH"], "WETH")


@pytest.mark.slow
async def test_the_reason_for_a_late_attestation_is_reported(nursery):
    port, answer = free_port(), [Response(b"", 403)]
    bridge = bridge_of("cctp", service=f"http://127.0.0.1:{port}")
    transfer = Transfer(b"", Crossing(ARBITRUM, BASE, bridge.asset), ME, 1, bytes(32))
    assert (await fetch_json("GET", bridge.proof_url(transfer))).status == 0
    await nursery.start(Server("127.0.0.1", port, {"/v2/messages/3": lambda _: answer[0]}).run)
    for answer[0], reason in (
        (Response(b"", 403), "HTTP 403"),
        (Response(b"<html>"), "not answer with JSON"),
        (
            Response(b'{"messages": [{"delayReason": "insufficient_fee"}]}'),
            "fee offered is too low",
        ),
        (Response(b"", 429, headers=(("Retry-After", "300"),)), "HTTP 429"),
        (Response(b"", 403), "rate limit was reached"),  # no request is made
    ):
        proven, text = await fetch_proof(bridge, transfer)
        assert proven is None
        assert reason in text


def test_amounts_are_exact():
    assert [amount_text(*pair) for pair in ((0, 6), (100, 0), (10**30 + 1, 18))] == [
        "0", "100", "1000000000000.000000000000000001",
    ]  # fmt: skip


@pytest.mark.slow
async def test_a_rate_limit_without_a_time_pauses_requests():
    port, asked = free_port(), []
    routes = {"/": lambda query: asked.append(query) or Response(b"", 429)}
    async with background_tasks() as nursery:
        await nursery.start(Server("127.0.0.1", port, routes).run)
        answers = [await fetch_json("GET", f"http://127.0.0.1:{port}/") for _ in range(10)]
    assert len(asked) == 1
    assert "requests pause" in answers[-1].error


@pytest.mark.slow
async def test_a_burst_of_requests_stays_within_circles_rate_limit(autojump_clock, monkeypatch):
    times = {"a.invalid": [], "b.invalid": []}

    async def request(remote, *_, **__):
        times[remote.url.host].append(trio.current_time())
        return SimpleNamespace(origin=remote.name, status=200, body=b"{}")

    monkeypatch.setattr("keeper.bridges.services.Remote.request", request)
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for host in ("a.invalid",) * 100 + ("b.invalid",):
            nursery.start_soon(fetch_json, "GET", f"https://{host}/fees")
    sent = sorted(times["a.invalid"])
    assert all(late - early > 1 for early, late in zip(sent, sent[35:], strict=False))
    assert (len(sent), sent[0], times["b.invalid"]) == (100, began, [began])
