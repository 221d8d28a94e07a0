"""A chain whose suggested tip follows the transactions that it has mined."""

from keeper.transactions.executor import FEE_SCHEDULES
from keeper.transactions.fees import first_offer
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.signer import Signer, UnsignedTransaction
from tests.unit.chain.scripted_endpoint import BLOCK, CHAIN, OURS, Scripted, chain_of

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
