"""A logged answer moves every price that depends on its feed."""

from keeper.chain.port import Call
from keeper.venues.block_reader import BlockReader
from keeper.venues.lending.price_feeds import find_feeds, with_answers
from tests.support.protocols.stub_lenders import StubChain, words

ADAPTER, ORACLE, ETHER_PROXY, ETHER_LOGS, DOLLAR_FEED = (bytes([n]) * 20 for n in range(50, 55))
STAKED, MARKET = Call(ADAPTER, b"staked"), Call(ORACLE, b"market")


async def test_base_feeds_multiply_a_price_and_quote_feeds_divide_it():
    chain = StubChain()
    chain.on(ADAPTER, "BASE_TO_USD_AGGREGATOR()", [ETHER_PROXY])
    chain.on(ORACLE, "BASE_FEED_1()", [ADAPTER])
    chain.on(ORACLE, "BASE_FEED_2()", [bytes(20)])
    chain.on(ORACLE, "QUOTE_FEED_1()", [DOLLAR_FEED])
    chain.on(ETHER_PROXY, "aggregator()", [ETHER_LOGS])
    for feed, answer in ((ADAPTER, 2_400), (ETHER_PROXY, 2_000), (DOLLAR_FEED, 100)):
        chain.on(feed, "latestAnswer()", answer)
    reader = BlockReader(chain, chain.header)
    feeds = await find_feeds({STAKED: ADAPTER, MARKET: ORACLE}, reader)
    assert {at: feed.is_proxy for at, feed in feeds.items()} == {
        ETHER_LOGS: True,
        DOLLAR_FEED: False,
    }
    reads = [feed.answer for feed in feeds.values()]
    outputs = dict(zip(reads, await reader.views(reads), strict=True))
    outputs |= {STAKED: words(2_400), MARKET: words(24_000)}

    def prices(answers):
        return [
            int.from_bytes(with_answers(outputs, feeds, answers)[at]) for at in (STAKED, MARKET)
        ]

    assert prices({ETHER_LOGS: 1_800}) == [2_160, 21_600]
    assert prices({ETHER_LOGS: 1_800, DOLLAR_FEED: 90}) == [2_160, 24_000]
    for implausible in (0, 999, 4_001, 2**256 - 1):
        assert prices({ETHER_LOGS: implausible, ADAPTER: 1}) == [2_400, 24_000]


async def test_an_adapter_of_two_feeds_follows_both():
    chain = StubChain()
    chain.on(ADAPTER, "ASSET_TO_PEG()", [DOLLAR_FEED])
    chain.on(ADAPTER, "PEG_TO_BASE()", [ETHER_LOGS])
    for feed in (ADAPTER, DOLLAR_FEED, ETHER_LOGS):
        chain.on(feed, "latestAnswer()", 2_000)
    feeds = await find_feeds({STAKED: ADAPTER}, BlockReader(chain, chain.header))
    powers = {at: feed.powers for at, feed in feeds.items()}
    assert powers == {DOLLAR_FEED: {STAKED: 1}, ETHER_LOGS: {STAKED: 1}}
