"""The keeper outbids other senders' tips, but not its own."""

import pytest

from keeper.transactions.executor import FEE_SCHEDULES
from keeper.transactions.fees import first_offer
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.signer import Signer, UnsignedTransaction
from tests.unit.chain.test_malicious_responses import BLOCK, CHAIN, OURS, Scripted, chain_of

GWEI = 10**9


class Market:
    """A chain whose endpoint suggests the last mined tip, even after many empty blocks."""

    def __init__(self, tip):
        answers = {"eth_getBlockByNumber": BLOCK, "eth_getTransactionCount": "0x0"}
        self.node = Scripted("a", answers | {"eth_sendRawTransaction": "0x"})
        self.chain, self.blocks = chain_of(self.node, failover=True), []
        self.mine(tip)

    def mine(self, *tips):
        """Add one block for each median tip; 0 is an empty block."""
        self.blocks += tips
        self.node.answers["eth_maxPriorityFeePerGas"] = hex([*filter(None, self.blocks)][-1])
        self.node.answers["eth_feeHistory"] = {
            "baseFeePerGas": ["0x7"],
            "reward": [[hex(tip)] for tip in self.blocks[-5:]],
            "gasUsedRatio": [0.01 if tip else 0 for tip in self.blocks[-5:]],
        }

    async def send(self, role=SenderRole.URGENT):
        """Sign and submit at the current fees, and return the tip."""
        state = await self.chain.preflight(OURS, (), ())
        assert (await self.chain.fees()).tip == state.fees.tip, "profit estimates use the same tip"
        offer = first_offer(FEE_SCHEDULES[role], state.fees)
        unsigned = UnsignedTransaction(CHAIN, 0, OURS, b"", 0, 21_000, offer)
        await self.chain.submit(Signer(b"\x01" * 32).sign(unsigned)[1])
        return offer.tip


@pytest.mark.parametrize("empty_blocks", [0, 2, 6])
async def test_the_only_sender_keeps_its_tip(empty_blocks, autojump_clock):
    market = Market(GWEI)
    for _ in range(12):
        tip = await market.send()
        assert tip == 2 * GWEI + 1
        market.mine(tip, *[0] * empty_blocks)


@pytest.mark.parametrize("rival", [2 * GWEI, 5 * GWEI])
async def test_one_block_of_a_rival_is_outbid_and_the_bid_holds(rival, autojump_clock):
    market = Market(GWEI)
    for _ in range(5):
        market.mine(await market.send())
    market.mine(rival)
    for _ in range(8):
        tip = await market.send()
        assert tip == 2 * rival + 1
        market.mine(tip)


async def test_the_tip_falls_with_the_market(autojump_clock):
    market = Market(5 * GWEI)
    for _ in range(5):
        market.mine(await market.send())
    market.mine(GWEI)
    assert await market.send() == 2 * GWEI + 1


async def test_a_tip_that_only_matched_the_market_still_counts(autojump_clock):
    market = Market(3 * GWEI + 7)
    market.mine(await market.send(SenderRole.SETTLEMENT), GWEI)
    assert (await market.chain.fees()).tip == 3 * GWEI + 7
