"""The route /quotes gives what a preview needs, and an account's quote with its votes."""

import json
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from keeper.common.crypto.merkle import merkle_root, verify_proof
from keeper.common.metrics import Metrics
from keeper.contracts import encode_call
from keeper.contracts.leaves import quote_leaf
from keeper.contracts.quotes import VotedQuote
from keeper.margin.impact import with_impact
from keeper.network.status.snapshots import SnapshotRoutes
from keeper.node.api.status import StatusRoutes
from keeper.snapshot.archive import ArchivedView
from keeper.snapshot.derive import genesis
from keeper.snapshot.quotes.rule import STATE_KEY
from keeper.snapshot.seals import SealedView
from tests.support.models.quotes import PRICE_E8, SETTING, START, VENUE, QuoteModel, due_order
from tests.support.models.snapshots import CHAIN

ORDER = due_order(1, 300_000)
QUERY = f"chain={CHAIN}&id=0x{ORDER.account.hex()}"
VOTES = (1, 1, bytes(32), 0, bytes(32), 0, bytes(32), 1, [(bytes(32), bytes(32))])


def ask(model, query="", *, has_votes=True):
    """Return the status and the answer of a keeper after the model's last view, and that root."""
    first = genesis(SETTING)
    snapshot = replace(
        first,
        state=replace(first.state, rules={STATE_KEY: model.state}),
        decisions=model.decisions,
        cache=SimpleNamespace(context=model.context),
    )
    root = merkle_root(snapshot.leaves(SETTING))
    archived = ArchivedView(b"", snapshot.header, snapshot.decisions, root, None, 0, None)
    view = SealedView(SETTING.network.id, archived, VOTES) if has_votes else None
    snapshots = SnapshotRoutes(SETTING, Mock(), 1, Mock(), view_with_votes=lambda _: view)
    snapshots.on_final(snapshot)
    response = StatusRoutes("live", Metrics(), Mock(), (), lambda: snapshots).routes()["/quotes"](
        query
    )
    return response.status, json.loads(response.body), root


def test_a_preview_gets_the_price_of_the_next_order():
    model = QuoteModel()
    model.quote(START + 2, ORDER)
    (market,) = ask(model)[1]["markets"]
    assert (market["has_exchanges"], market["sold_uusd"]) == (True, 0)
    terms = market["ask_e8"], 50_000 * 10**6, market["bought_uusd"], market["depth_uusd"]
    expected = with_impact(*terms, buys=True)
    assert model.quote(START + 6, due_order(2, 50_000, START + 4)) == [expected]
    assert expected > PRICE_E8


def test_a_preview_learns_that_members_have_no_exchanges():
    model = QuoteModel()
    model.quote(START + 2, bid_e8=0)
    (market,) = ask(model)[1]["markets"]
    assert (market["has_exchanges"], market["bid_e8"], market["ask_e8"]) == (False, None, None)


def test_an_owner_gets_its_quote_with_the_proof_and_the_votes():
    model = QuoteModel()
    price_e8, _ = model.quote(START + 2, ORDER, due_order(2, 100))
    _, answer, root = ask(model, QUERY)
    quote = VotedQuote.from_json(answer["quote"])
    leaf = quote_leaf(CHAIN, VENUE, ORDER.account, ORDER.number, ORDER.terms, price_e8)
    assert (quote.price_e8, quote.terms) == (price_e8, ORDER.terms)
    assert verify_proof(root, leaf, quote.proof)
    assert quote.votes == encode_call("Snapshots", "ensure_votes", *VOTES)
    assert ask(model, QUERY, has_votes=False)[1]["quote"] is None
    assert ask(model, QUERY.replace(str(CHAIN), "1"))[1]["quote"] is None
    for key, value in (("proof", 7), ("price_e8", -1), ("votes", None), ("terms", "0x")):
        with pytest.raises(ValueError, match=r"malformed|not 32 bytes"):
            VotedQuote.from_json(answer["quote"] | {key: value})


@pytest.mark.parametrize("query", ["chain=1", "id=0x" + "00" * 32, "chain=²&id=0x" + "00" * 32])
def test_a_malformed_query_is_refused(query):
    assert ask(QuoteModel(), query)[0] == 400
