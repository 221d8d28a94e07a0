"""The set-up page's controls change the plan, and its charts and terms follow."""

import json
import time
from dataclasses import replace as with_fields
from decimal import Decimal
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from keeper.cli.guard.choices import decided_plan
from keeper.guard.setup.drafts import draft_file
from keeper.guard.setup.edits import IntentEdit
from keeper.guard.setup.signing.choices import PlanEditor
from keeper.guard.setup.signing.form import funds_id
from keeper.guard.setup.signing.grant import resumed
from keeper.guard.setup.text import order_title
from tests.unit.guard.setup.owner import Owner
from tests.unit.guard.setup.sample_funds import ARBITRUM, USD, held, token

NEAR, FAR = held("USDC", 2_000), held("USDC", 4_000, ARBITRUM)


def choose(owner, venue="base", **fields):
    """Return the plan and the proposal after some controls were changed."""
    editor = PlanEditor(owner.plan())
    choices = editor.unchanged
    shared = {name: fields.pop(name) for name in ("funds", "total", "days") if name in fields}
    loans = choices.loans | {venue: replace(choices.loans[venue], **fields)}
    choices = replace(choices, loans=loans, **shared)
    return editor.plan(choices), editor.proposal(choices)


def prices(proposal, index=0):
    return {m["kind"]: m["price"] for m in proposal.form["loans"][index]["chart"]["marks"]}


def test_the_page_shows_the_keepers_trigger_and_not_only_the_orders_bounds():
    _, proposal = choose(Owner(held("USDC", 6_000)))
    # 10 WETH at a threshold of 0.83 secure $12,000, of which the funds repay half.
    assert prices(proposal) == {"acts": "$1,619", "unguarded": "$1,446", "guarded": "$723"}
    assert proposal.form["loans"][0]["outcome"].endswith(
        "1.12, the guard uses $3,040 to restore 1.50."
    )
    terms = dict(dict(proposal.page.sections)["Order 1: repay with USDC on Base"])
    assert terms["Your keeper acts"].startswith("Below 1.120, and restores 1.500.")


@pytest.mark.parametrize(
    "fields", [{"daily_limit": "$2,000"}, {"total": "2000"}, {"funds": (funds_id(NEAR),)}]
)
def test_the_chart_follows_funds_and_limits(fields):
    _, proposal = choose(Owner(NEAR, FAR), **fields)
    assert prices(proposal)["guarded"] == "$1,205"
    assert proposal.form["loans"][0]["state"] == "soon"


def test_the_page_says_that_bridged_funds_need_the_balance_where_they_arrive():
    _, proposal = choose(Owner(NEAR, FAR), funds=(funds_id(FAR),))
    assert "Still used" in proposal.form["funds"][0]["note"]


def test_an_owner_without_funds_continues_with_a_sale_or_any_offered_stop_price():
    _, proposal = choose(owner := Owner())
    assert (proposal.obstacle, list(prices(proposal))) == ("Choose funds or a sale.", ["unguarded"])
    assert not choose(owner, sell=frozenset(["WETH"]))[1].obstacle
    stop = proposal.form["loans"][0]["stop"]
    for price in (stop["suggested"], stop["range"]["min"], stop["range"]["max"]):
        shown = prices(choose(owner, stop_loss=price)[1])["sells"]
        assert Decimal(shown[1:].replace(",", "")) == Decimal(price.replace(",", ""))


@pytest.mark.parametrize(("dollars", "sold"), [(0, {"WETH"}), (2_000, {"WETH"}), (6_000, set())])
def test_short_funds_preselect_a_sale_until_the_owner_has_signed_without_one(dollars, sold):
    owner = Owner(held("USDC", dollars))
    assert PlanEditor(owner.plan()).suggested.loans["base"].sell == sold
    owner.sign(funds=("USDC",))
    assert not PlanEditor(owner.plan()).suggested.loans["base"].sell


def test_only_the_changed_control_asks_for_a_signature():
    owner = Owner(NEAR)
    owner.sign(funds=("auto",), sell="weth", terms={"slippage": 7_000, "days": 30})
    assert not choose(owner)[0].differences
    plan, _ = choose(owner, stop_loss="1,650")
    (stop,) = plan.orders
    assert order_title(stop).endswith("at a stop loss")
    assert (stop.order.slippage_ppm, plan.ending) == (7_000, [])
    plan, _ = choose(owner, sell=frozenset())
    assert (len(plan.orders), len(plan.ending)) == (0, 1)
    plan, _ = choose(owner, days="90")
    assert [one.order.terms.until - owner.now_s for one in plan.orders] == [90 * 86_400] * 2


def test_an_excluded_loan_leaves_its_funds_to_the_other():
    owner = Owner(held("USDC", 6_000))
    owner.borrow(20_000, "morpho", USDC=12_000)
    assert prices(choose(owner)[1])["guarded"] == "$1,084"
    plan, proposal = choose(owner, "morpho", guarded=False)
    assert (prices(proposal)["guarded"], list(prices(proposal, 1))) == ("$723", ["unguarded"])
    assert {one.account.venue for one in plan.orders} == {"base"}
    assert "at least one" in choose(Owner(NEAR), guarded=False)[1].obstacle


def test_a_shorts_chart_rises():
    owner = Owner(held("WETH", 6_000))
    legs = {"debts": (token("WETH", 12_000),), "collaterals": (token("USDC", 20_000),)}
    owner.change(position=with_fields(owner.loans["base"].position, **legs))
    chart = choose(owner)[1].form["loans"][0]["chart"]
    assert chart["rises"]
    assert [mark["move"] for mark in chart["marks"][:2]] == ["+23%", "+38%"]


def test_an_account_at_an_exchange_has_a_limit_and_no_chart():
    owner = Owner(FAR)
    owner.change(position=None, loan=None)
    plan, proposal = choose(owner, daily_limit="500")
    assert proposal.form["loans"][0]["chart"] is None
    assert plan.orders[0].order.terms.limits.daily == 500 * USD


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        *(({"daily_limit": text}, "in dollars") for text in ("0", "5.000", "nan", "1e30", "1,5")),
        *(({"days": text}, "whole days") for text in ("", "7", "8.5", "inf")),
        ({"stop_loss": ""}, "as a number"),
        ({"stop_loss": "2100"}, "between 1,445.78 and 2,000"),
        ({"funds": ("auto",)}, "reload the page"),
    ],
)
def test_a_wrong_choice_is_refused_in_the_pages_words(fields, message):
    with pytest.raises(ValueError, match=message):
        choose(Owner(NEAR), **fields)


async def test_a_repeated_command_starts_with_the_unfinished_choices_and_orders(tmp_path):
    owner, guard = Owner(NEAR), SimpleNamespace(settings=SimpleNamespace(home=tmp_path))

    async def run(edit, **changes):
        async def decide(propose):
            return json.dumps(propose(b"").form["choices"] | changes).encode()

        owner.now_s += 60
        wallet, first = SimpleNamespace(port=1, decide=decide), edit.plan(owner.facts, ["base"])
        plan = await decided_plan(guard, wallet, first, edit, ["base"], is_whole=True)
        return resumed(plan, draft_file(guard, plan.facts.signer)).orders[0].order

    owner.now_s = int(time.time())
    queued = await run(IntentEdit(), total="1,500")
    assert queued.terms.limits.total == 1_500 * USD
    assert await run(IntentEdit()) == queued, "a Safe may have accepted exactly this order"
    assert (await run(IntentEdit(terms={"total": 900}))).terms.limits.total == 900 * USD
