"""The keeper outbids other senders' tips but not its own, and counts a rollup's extra fees."""

import pytest

from keeper.chain.evm import codec
from keeper.chain.port import Fees
from keeper.common.abi import calldata
from keeper.common.reasons import Reason
from keeper.transactions import admission
from keeper.transactions.fees import FeeOffer, FeeSchedule, cost
from keeper.transactions.request import SenderRole, TransactionRequest
from tests.unit.chain.evm.fee_market import GWEI, Market
from tests.unit.chain.scripted_endpoint import BLOCK, CHAIN, RECEIPT, Scripted, chain_of

OPERATOR_FEE = "0x" + calldata("getOperatorFee(uint256)", 0)[:4].hex()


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


class Rollup(Scripted):
    """An endpoint whose operator takes 900 wei, and 3 wei for each gas."""

    def __init__(self, data_fee):
        history = {"baseFeePerGas": ["0x7"], "reward": [["0x1"]]}
        super().__init__("a", {"eth_getBlockByNumber": BLOCK, "eth_feeHistory": history})
        self.answers["eth_call"] = f"0x{data_fee:064x}" if data_fee else "0x"
        self.operator_reads = 0

    async def call(self, method, params=()):
        if method == "eth_call" and params[0]["data"].startswith(OPERATOR_FEE):
            self.operator_reads += 1
            return f"0x{900 + 3 * int(params[0]['data'][10:], 16):064x}"
        return await super().call(method, params)


@pytest.mark.parametrize(("data_fee", "extra", "reads"), [(50, 50 + 900 + 300, 2), (0, 0, 0)])
async def test_the_operator_fee_is_read_once_and_only_on_a_rollup(
    data_fee, extra, reads, autojump_clock
):
    node = Rollup(data_fee)
    chain = chain_of(node, failover=True)
    for _ in range(2):
        assert cost(FeeOffer(1, 10), 100, await chain.fees()) == 1_000 + extra
    assert node.operator_reads == reads


@pytest.mark.parametrize(("size", "is_sent"), [(100, True), (25_000, False)])
def test_the_data_fee_follows_the_size_of_the_transaction(size, is_sent):
    request = TransactionRequest(b"k", CHAIN, SenderRole.URGENT, bytes(20), bytes(size), 1, 10**9)
    market = Fees(1, 1, data=10**8)
    offer = admission.offer(request, FeeSchedule(), market, 100_000, None, None, 0)
    assert (offer is not Reason.OVER_CAP) is is_sent


@pytest.mark.parametrize(
    ("fork", "for_gas"), [({}, 42), ({"daFootprintGasScalar": "0x190"}, 21_000 * 2_000 * 100)]
)
def test_a_receipts_fee_includes_the_operator_fee_of_its_fork(fork, for_gas):
    terms = {"l1Fee": "0x5", "operatorFeeScalar": hex(2_000), "operatorFeeConstant": "0x9"}
    assert codec.receipt(CHAIN, RECEIPT | terms | fork).fee == 21_000 * 7 + 5 + 9 + for_gas


def test_arbitrums_gas_for_data_is_paid_and_known():
    receipt = codec.receipt(CHAIN, RECEIPT | {"gasUsedForL1": "0x3e8"})
    assert (receipt.fee, receipt.execution_gas) == (21_000 * 7, 20_000)
