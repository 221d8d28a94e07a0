"""The client prices collateral as the keepers do, whatever a feed's decimals are."""

import pytest

from keeper.common.abi import calldata
from keeper.common.units import ChainId, symbol
from keeper.settings.network import ChainSpec, Feed, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.trader.account import newest
from keeper.trader.connection.session import Connection
from tests.support.protocols.stub_lenders import words


@pytest.mark.parametrize("decimals", [6, 8, 18])
def test_a_feeds_answer_is_scaled_and_its_decimals_are_read_once(monkeypatch, decimals):
    results = {
        calldata("decimals()"): words(decimals),
        calldata("latestRoundData()"): words(1, 2_000 * 10**decimals, 0, 0, 1),
    }
    calls = []

    def call(_connection, _chain, _feed, data):
        calls.append(list(results).index(data))
        return results[data]

    feed = Feed(symbol("WETH"), b"\xfe" * 20)
    monkeypatch.setattr(Connection, "call", call)
    chain = ChainSpec(ChainId(1), (), feeds=(feed,))
    spec = NetworkSpec(
        bytes(32),
        0,
        500,
        chain.id,
        (chain,),
        Parameters.devnet([1]).encode(),
        rule_set=RULE_SET,
    )
    monkeypatch.setattr(Connection, "chains", [chain])
    connection = Connection(spec, {}, bytes(20), None)

    for _ in range(2):
        assert newest.prices(connection) == {symbol("WETH"): 2_000 * 10**8}
    assert calls == [0, 1, 1]
