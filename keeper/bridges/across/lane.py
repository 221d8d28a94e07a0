"""The Across bridge: the sender states the amount to arrive, and a relayer pays it from its funds.

    origin        SpokePool.depositNow(in, out, message) ─▶ FundsDeposited
    destination   fillRelay ─▶ the recipient has `out`, or the handler makes calls with it
                  no fill before the deadline ─▶ refunded on the origin, hours later

A message is a list of calls that the handler makes within the fill. The handler sends the
remainder, or everything if a call fails, to the fallback recipient. A SpokePool unwraps the wrapped
native token for an account without code, so that token always goes through the handler. Contracts:
npm @across-protocol/contracts 5.0.27, SpokePool and MulticallHandler, unmodified.

The SpokePool is Across's contract on each chain, and a fill is the relayer's payment.
"""

from collections.abc import Sequence
from copy import copy
from dataclasses import dataclass

from eth_abi.abi import encode

from keeper.bridges import known
from keeper.bridges.across import fees
from keeper.bridges.deployments import DeployedBridge
from keeper.bridges.port import (
    BridgeCall,
    BridgeRead,
    Crossing,
    Delivery,
    LaneTerms,
    LaneTiming,
    Stage,
    Transfer,
    amount_after_fees,
)
from keeper.bridges.services import Fetch, ServiceQuote
from keeper.chain.port import Log
from keeper.common.abi import calldata, decode_output, word
from keeper.common.bridge_class import BridgeClass
from keeper.common.hashing import keccak, type_hash
from keeper.common.units import ChainId, ceil_div

DEPOSITED = type_hash(
    "FundsDeposited(bytes32,bytes32,uint256,uint256,uint256,uint256,uint32,uint32,uint32,bytes32,"
    "bytes32,bytes32,bytes)"
)
FILLED = type_hash(
    "FilledRelay(bytes32,bytes32,uint256,uint256,uint256,uint256,uint256,uint32,uint32,bytes32,"
    "bytes32,bytes32,bytes32,bytes32,(bytes32,bytes32,uint256,uint8))"
)
_DEPOSIT = (
    "depositNow(bytes32,bytes32,bytes32,bytes32,uint256,uint256,uint256,bytes32,uint32,uint32,"
    "bytes)"
)
_DEPOSITED_TYPES = (
    *("bytes32", "bytes32", "uint256", "uint256", "uint32", "uint32", "uint32"),
    *("bytes32", "bytes32", "bytes"),
)
_RELAY = (
    "(bytes32,bytes32,bytes32,bytes32,bytes32,uint256,uint256,uint256,uint256,uint32,uint32,bytes)"
)
"""Across's RelayData, which describes a deposit. Its hash with the destination chain is the ID."""
_RELAY_ORIGIN_CHAIN, _RELAY_DEPOSIT_ID, _RELAY_FILL_DEADLINE = 7, 8, 9
_MESSAGE = "((address,bytes,uint256)[],address)"
"""The handler's instructions: (contract, data, value) of each call, and the fallback recipient."""
_STATUS_FILLED = 2
"""FillStatus.Filled."""


@dataclass(frozen=True, slots=True)
class AcrossDeployment:
    """Across on one chain: the SpokePool, the token, and the handler that makes calls, if any."""

    chain: ChainId
    pool: bytes
    token: bytes
    handler: bytes = b""


def _forward_to(recipient: bytes) -> bytes:
    """Return a message without calls: the handler passes the ERC-20 token to the recipient."""
    return encode([_MESSAGE], [([], recipient.rjust(20, b"\0"))])


class Across(DeployedBridge[AcrossDeployment]):
    """One token over two or more SpokePools. `DeployedBridge` describes the other arguments.

    Args:
        fee_fixed, fee_ppm: the most that relayers are offered, of the input amount.
        fill_window_s: seconds until a deposit expires; the pools allow at most six hours.
        api: the quote service.
    """

    name = "across"

    def __init__(
        self,
        asset: bytes,
        ends: Sequence[AcrossDeployment],
        fee_fixed: int,
        fee_ppm: int,
        fill_window_s: int,
        *,
        verifier: bytes,
        timing: LaneTiming,
        api: fees.AcrossApi | None = None,
    ) -> None:
        super().__init__(asset, ends, verifier, timing, BridgeClass.OPTIMISTIC)
        self._fee = fee_fixed, fee_ppm
        self.fill_window_s, self._api = fill_window_s, api or fees.AcrossApi()
        self._has_reserve = True

    def without_reserve(self) -> Across:
        """Return this bridge with quotes of exactly the suggested fee, for use outside a crash."""
        bridge = copy(self)
        bridge._has_reserve = False
        return bridge

    def address(self, crossing: Crossing) -> bytes:
        """Return the SpokePool on the origin."""
        return self._deployments[crossing.origin].pool

    def quote_reads(self, crossing: Crossing) -> tuple[BridgeRead, ...]:
        """Return reads of the pause flags, the longest deadline and the wrapped native token."""
        origin, destination = self._pair(crossing)
        return (
            BridgeRead.of(origin.chain, origin.pool, "pausedDeposits()"),
            BridgeRead.of(origin.chain, origin.pool, "fillDeadlineBuffer()"),
            BridgeRead.of(destination.chain, destination.pool, "pausedFills()"),
            BridgeRead.of(destination.chain, destination.pool, "wrappedNativeToken()"),
        )

    def quoted(self, crossing: Crossing, replies: Sequence[bytes]) -> LaneTerms:
        """Return the fee ceiling, and any reason why the pools cannot be used."""
        destination = self._deployments[crossing.destination]
        fixed, ppm = self._fee
        try:
            (deposits_paused,), (max_deadline_s,), (fills_paused,), (wrapped,) = (
                decode_output((kind,), reply)
                for kind, reply in zip(("bool", "uint32", "bool", "bytes32"), replies, strict=True)
            )
        except ValueError:
            return LaneTerms(fault="the configured addresses are not Across SpokePools")
        unwraps, fault = wrapped == word(destination.token), ""
        if deposits_paused or fills_paused:
            fault = "deposits are paused" if deposits_paused else "fills are paused"
        elif self.fill_window_s > max_deadline_s:
            fault = f"the pool takes deadlines of at most {max_deadline_s} s"
        elif unwraps and not destination.handler:
            fault = (
                f"the token would arrive on {known.chain_name(destination.chain)} as the native"
                " token; set `handler` for that chain to receive the wrapped token"
            )
        return LaneTerms(fee_fixed=fixed, fee_ppm=ppm, fault=fault, unwraps=unwraps)

    async def service_quote(
        self, crossing: Crossing, amount: int, terms: LaneTerms, fetch: Fetch
    ) -> ServiceQuote:
        """Return the fee, limits and time that Across suggests for an amount."""
        origin, destination = self._pair(crossing)
        seconds = ceil_div(self.timing.p95_ms, 1000)
        if not self._api.url:
            return ServiceQuote(terms, seconds)
        route: dict[str, str | int] = {
            "inputToken": "0x" + origin.token.hex(), "outputToken": "0x" + destination.token.hex(),
            "originChainId": origin.chain, "destinationChainId": destination.chain,
        }  # fmt: skip
        return await fees.quote(
            self._api, route, amount, terms, seconds=seconds, with_calls=bool(destination.handler),
            fetch=fetch, with_reserve=self._has_reserve,
        )  # fmt: skip

    def relayer_rate(self, terms: LaneTerms) -> int:
        """Return the ppm of a quote that cannot pay for gas; 0 if no service reports them."""
        return terms.fee_ppm if self._api.url else 0

    def fill_gas(self, *, with_calls: bool = False) -> int:
        """Return the gas that a fill is assumed to use."""
        return fees.FILL_GAS * (fees.CALL_GAS_FACTOR if with_calls else 1)

    def smallest_deposit(self, terms: LaneTerms, gas_fee: int) -> int:
        """Return the smallest deposit at a quote's rate, if relayers ask a fee for gas."""
        (fixed, ppm), rate_ppm = self._fee, self.relayer_rate(terms)
        return fees.smallest_deposit(LaneTerms(fee_fixed=fixed, fee_ppm=ppm), gas_fee, rate_ppm)

    def sends(
        self, crossing: Crossing, amount: int, sender: bytes, recipient: bytes, terms: LaneTerms
    ) -> tuple[BridgeCall, ...]:
        """Return the approval and the deposit."""
        if terms.unwraps:
            handler = self.handler(crossing)
            return self._deposit(crossing, amount, sender, handler, terms, _forward_to(recipient))
        return self._deposit(crossing, amount, sender, recipient, terms, b"")

    def handler(self, crossing: Crossing) -> bytes:
        """Return the MulticallHandler on the destination; empty if there is none."""
        return self._deployments[crossing.destination].handler

    def sends_calls(
        self,
        crossing: Crossing,
        amount: int,
        sender: bytes,
        terms: LaneTerms,
        calls: Sequence[tuple[bytes, bytes]],
    ) -> tuple[BridgeCall, ...]:
        """Return the approval and a deposit whose fill makes calls: (contract, data) each.

        The remainder goes to the sender's address on the destination.
        """
        call_tuples = [(to, data, 0) for to, data in calls]
        message = encode([_MESSAGE], [(call_tuples, sender)])
        return self._deposit(crossing, amount, sender, self.handler(crossing), terms, message)

    def _deposit(
        self,
        crossing: Crossing,
        amount: int,
        sender: bytes,
        recipient: bytes,
        terms: LaneTerms,
        message: bytes,
    ) -> tuple[BridgeCall, ...]:
        origin, destination = self._pair(crossing)
        approval = BridgeCall.approval(origin.chain, origin.token, origin.pool, amount)
        no_exclusive_relayer, exclusivity_s = bytes(32), 0
        deposit = calldata(
            _DEPOSIT, word(sender), word(recipient), word(origin.token), word(destination.token),
            amount, amount_after_fees(terms, amount), destination.chain, no_exclusive_relayer,
            self.fill_window_s, exclusivity_s, message,
        )  # fmt: skip
        return approval, BridgeCall(origin.chain, origin.pool, deposit + self._api.deposit_tag)

    def sent(self, crossing: Crossing, logs: Sequence[Log]) -> tuple[Transfer, ...]:
        """Return the deposits of this token that go over a crossing."""
        origin, destination = self._pair(crossing)
        transfers = []
        for log in logs:
            if log.address != origin.pool or log.topics[:1] != (DEPOSITED,) or len(log.topics) != 4:
                continue
            destination_chain, deposit_id, depositor = (
                int.from_bytes(topic, "big") for topic in log.topics[1:]
            )
            (
                input_token,
                output_token,
                input_amount,
                output_amount,
                _,
                fill_deadline,
                exclusivity_deadline,
                to,
                exclusive_relayer,
                message,
            ) = decode_output(_DEPOSITED_TYPES, log.data)
            if (destination_chain, input_token, output_token) != (
                destination.chain,
                word(origin.token),
                word(destination.token),
            ):
                continue
            relay = (
                depositor.to_bytes(32, "big"), to, exclusive_relayer, input_token, output_token,
                input_amount, output_amount, origin.chain, deposit_id,
                fill_deadline, exclusivity_deadline, message,
            )  # fmt: skip
            payload = encode([_RELAY, "uint256"], [relay, destination.chain])
            fallback = message[76:96]  # the fallback recipient's address in `_MESSAGE`
            forwards = (
                to[12:] == destination.handler and fallback and message == _forward_to(fallback)
            )
            recipient = fallback if forwards else to[12:]
            transfers.append(Transfer(keccak(payload), crossing, recipient, output_amount, payload))
        return tuple(transfers)

    def fill_calls(self, transfer: Transfer, relayer: bytes) -> tuple[BridgeCall, ...]:
        """Return the approval and the fill with which a relayer pays out a deposit."""
        origin, destination = self._pair(transfer.crossing)
        relay, _ = decode_output((_RELAY, "uint256"), transfer.payload)
        approval = BridgeCall.approval(
            destination.chain, destination.token, destination.pool, transfer.amount
        )
        fill = calldata(f"fillRelay({_RELAY},uint256,bytes32)", relay, origin.chain, word(relayer))
        return approval, BridgeCall(destination.chain, destination.pool, fill)

    def arrival_reads(self, transfer: Transfer) -> tuple[BridgeRead, ...]:
        """Return reads of the deposit's fill status and of the pool's clock."""
        destination = self._deployments[transfer.crossing.destination]
        return (
            BridgeRead.of(
                destination.chain, destination.pool, "fillStatuses(bytes32)", transfer.id
            ),
            BridgeRead.of(destination.chain, destination.pool, "getCurrentTime()"),
        )

    def stage(self, transfer: Transfer, replies: Sequence[bytes]) -> Stage:
        """Return ARRIVED once the deposit is filled, and RETURNED once it has expired."""
        try:
            (status,), (now,) = (decode_output(("uint256",), reply) for reply in replies)
            relay, _ = decode_output((_RELAY, "uint256"), transfer.payload)
        except ValueError:
            return Stage.SENT
        if status == _STATUS_FILLED:
            return Stage.ARRIVED
        return Stage.RETURNED if now > relay[_RELAY_FILL_DEADLINE] else Stage.SENT

    def delivery_contracts(self, transfer: Transfer) -> tuple[bytes, ...]:
        """Return the SpokePool of the destination."""
        return (self._deployments[transfer.crossing.destination].pool,)

    def delivery(self, transfer: Transfer, logs: Sequence[Log]) -> Delivery | None:
        """Return the transaction that filled the deposit."""
        destination = self._deployments[transfer.crossing.destination]
        relay, _ = decode_output((_RELAY, "uint256"), transfer.payload)
        expected_topics = tuple(
            relay[index].to_bytes(32, "big") for index in (_RELAY_ORIGIN_CHAIN, _RELAY_DEPOSIT_ID)
        )
        for log in logs:
            if log.address == destination.pool and log.topics[:3] == (FILLED, *expected_topics):
                return Delivery(transfer, log.block, log.transaction)
        return None
