"""Circle's attestation service, which signs a burn when it is asked for it, and can be slow."""

from urllib.parse import parse_qs

from keeper.bridges.cctp.lane import MESSAGE_SENT_TOPIC
from keeper.devnet.chains import free_port
from keeper.devnet.services.cctp_attester import CctpAttester
from keeper.web.server import Response
from tests.support.faults import clock
from tests.support.faults.transport import HttpReply, HttpRequest
from tests.support.trader_lives.chains import LazyChain, hex_of

KEY = b"\x07" * 32
USUAL_S = 20
"""Circle gives 8 to 20 s for a fast transfer."""


class Circle:
    """The service for some chains, whose positions are their domains."""

    def __init__(self, chains: list[LazyChain]) -> None:
        self.port = free_port()
        self.delay_s = USUAL_S
        """The time from a burn to its attestation."""
        self.is_down = False
        self._chains = chains
        self._attester = CctpAttester(KEY, {})
        self._routes = self._attester.routes(range(len(chains)))

    def answer(self, request: HttpRequest) -> HttpReply:
        """Answer as the API does."""
        if self.is_down:
            return HttpReply(b"", 503)
        for burn in parse_qs(request.query).get("transactionHash", ()):
            if burn not in self._attester.attested:
                self._attest(self._chains[int(request.path.rpartition("/")[2])], burn)
        response = self._routes[request.path](request.query)
        assert isinstance(response, Response)
        return HttpReply(response.body, response.status)

    def _attest(self, chain: LazyChain, burn: str) -> None:
        receipt = chain.call("eth_getTransactionReceipt", burn)
        if receipt and chain.times[int(receipt["blockNumber"], 16)] + self.delay_s <= clock.now():
            topic = hex_of(MESSAGE_SENT_TOPIC)
            self._attester.attest([log for log in receipt["logs"] if log["topics"][0] == topic])
