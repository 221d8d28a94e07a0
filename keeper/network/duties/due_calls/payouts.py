"""List the calls that pay out decided flows.

A chain's table drops a flow's legs once its outcome is final there, paid or not. A member therefore
notes the calls when the flow is decided. It finds an opening that it has missed in the escrow's
logs, because the venue still shows the credit that the leg reserves.

Members pay the gas, so they call no token or contract outside the network, and leave a payment
below `worth_gas_uusd` to `keeper trade flow pay`.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from keeper.chain.index.table import Table
from keeper.chain.port import BlockRef, Chain
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.records import escrow, perps
from keeper.contracts.records.escrow import PREPARED_TOPIC, STAGE_LOCKED, EscrowedLeg
from keeper.contracts.records.events import well_formed
from keeper.contracts.records.vault import vaults
from keeper.flows.payments import compensated_legs
from keeper.network.duties.due_calls.call import (
    Check,
    DueCall,
    first_for,
    token_value_uusd,
    worth_gas_uusd,
)
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.snapshot.flow_state import FlowRow, flows_in
from keeper.snapshot.settlement.flow import COMMIT, MAX_FLOWS
from keeper.snapshot.types import EpochSetting, Snapshot

KEEP_S = 3_600
"""How long members try a flow's calls after every chain has its outcome in a final block."""
MAX_SETTLED = 4 * MAX_FLOWS
"""Such flows that are kept, the newest ones. Nearly all of them were paid long before."""
SEARCH_BLOCKS = 10_000
"""The step of the search for an opening. It goes backwards, because endpoints prune old logs."""


@dataclass(frozen=True, slots=True)
class _SettledFlow:
    calls: Sequence[DueCall]
    until_ms: int


class DecidedFlows:
    """The payout calls of the flows that were decided recently. It outlasts an epoch."""

    def __init__(self) -> None:
        self._open: dict[bytes, tuple[dict[int, EscrowedLeg], list[DueCall]]] = {}
        self._settled: dict[bytes, _SettledFlow] = {}

    def on_final(
        self, setting: EpochSetting, snapshot: Snapshot, tables: Mapping[ChainId, Table]
    ) -> None:
        """Note the flows that a view has decided. The tables are at its cut or later."""
        rows = {row.flow: row for row in flows_in(snapshot.state.rules).rows}
        now_ms = snapshot.header.tick * setting.network.tick_ms
        for flow, row in rows.items():
            known, _ = self._open.get(flow, ({}, []))
            legs = known | {one.index: one for one in _legs(setting.network, tables, flow)}
            if legs != known:
                self._open[flow] = legs, list(_payouts(setting, snapshot, tables, row, legs))
        for flow in sorted(self._open.keys() - rows.keys()):
            # A new occasion is simulated at once, in case a reorg has undone the payment.
            calls = [replace(call, occasion=1, urgent=False) for call in self._open.pop(flow)[1]]
            if calls:
                self._settled[flow] = _SettledFlow(calls, now_ms + 1000 * KEEP_S)
        kept = [item for item in self._settled.items() if item[1].until_ms > now_ms]
        self._settled = dict(kept[-MAX_SETTLED:])

    def calls(self, chain: ChainId) -> list[DueCall]:
        """Return one chain's calls."""
        lists: list[Sequence[DueCall]] = [calls for _, calls in self._open.values()]
        lists += [flow.calls for flow in self._settled.values()]
        return [call for calls in lists for call in calls if call.chain == chain]


def _legs(
    network: NetworkSpec, tables: Mapping[ChainId, Table], flow: bytes
) -> Iterator[EscrowedLeg]:
    for spec in network.chains:
        if (address := spec.contract("Escrow")) and spec.id in tables:
            rows = tables[spec.id].starting(address, PREPARED_TOPIC, (flow,))
            for (_, index), data in well_formed(rows, topics=2, words=12):
                yield escrow.decoded(spec.id, address, flow, index, data)


def _payouts(
    setting: EpochSetting,
    snapshot: Snapshot,
    tables: Mapping[ChainId, Table],
    row: FlowRow,
    legs: Mapping[int, EscrowedLeg],
) -> Iterator[DueCall]:
    for escrowed in legs.values():
        leg, is_locked = escrowed.leg, escrowed.stage == STAGE_LOCKED
        spec = setting.network.chain(leg.chain)
        least = worth_gas_uusd(snapshot.parameters(setting), leg.chain)
        deposit = token_value_uusd(snapshot, spec, leg.token, leg.deposit)
        amount = token_value_uusd(snapshot, spec, leg.token, leg.due * is_locked)
        trades = is_locked and leg.trades and leg.vault == spec.contract("Perps")
        if row.late >> leg.index & 1 and not is_locked:
            payees = compensated_legs(escrowed, legs, row.late)
            structs = tuple(legs[at].leg.struct for at in sorted(legs))
            for payee in payees if deposit >= least * len(payees) else ():
                arguments = escrowed.terms.struct, structs, leg.index, payee
                yield DueCall(
                    leg.chain, leg.escrow, "compensate", arguments, first=first_for(row.flow)
                )
        elif row.outcome == COMMIT:
            own = {escrow.ZERO_ADDRESS, *(one.vault for one in vaults(spec, tables[leg.chain]))}
            if trades or (amount >= least and leg.vault in own):
                # A second call refunds the deposit.
                call = replace(_pay(escrowed), times=2) if deposit else _pay_once(escrowed)
                yield replace(call, urgent=trades)
        elif is_locked and leg.opens:  # the refund calls the venue, to free the reserved credit
            if trades and (deposit or not leg.deposit):
                yield _pay(escrowed)
        elif amount + deposit >= least:
            yield _pay(escrowed)


def _pay(escrowed: EscrowedLeg) -> DueCall:
    leg, flow = escrowed.leg, escrowed.flow
    return DueCall(leg.chain, leg.escrow, "pay", (flow, leg.struct), first=first_for(flow))


def _pay_once(escrowed: EscrowedLeg) -> DueCall:
    """Return the call for a locked leg only, so that it never refunds a deposit after a commit."""
    if not escrowed.leg.deposit:
        return _pay(escrowed)
    stage = encode_call("Escrow", "stage", escrowed.flow, escrowed.leg.hash)
    return replace(_pay(escrowed), check=Check(range(STAGE_LOCKED), stage))


def unexplained_reserves(
    network: NetworkSpec, spec: ChainSpec, table: Table
) -> set[tuple[bytes, int]]:
    """Return (account, µUSD) of the reserved credits without an undecided leg at a final block.

    From contract version 7 on, a pending opening reserves credit too, and explains it.
    """
    reserved = dict(perps.reserved_credit(spec, table))
    for account, due in perps.due_orders(spec, table).items() if reserved else ():
        if not due.terms.closes:
            reserved.pop(account, None)
    for one in escrow.escrowed_legs(spec, table, escrow.outcomes(spec, table)) if reserved else ():
        if _reserves_credit(spec, one) and not one.paid_out:
            reserved.pop(network.account(one.leg.payer, one.leg.account), None)
    return set(reserved.items())


def _reserves_credit(spec: ChainSpec, escrowed: EscrowedLeg) -> bool:
    leg = escrowed.leg
    return (
        escrowed.stage == STAGE_LOCKED and bool(leg.opens) and leg.vault == spec.contract("Perps")
    )


def search_ranges(first: int, last: int) -> Iterator[range]:
    """Yield ranges of blocks that cover `first` to `last`, newest first."""
    for end in range(last, first - 1, -SEARCH_BLOCKS):
        yield range(max(first, end + 1 - SEARCH_BLOCKS), end + 1)


async def find_openings(
    network: NetworkSpec, chain: Chain, final: BlockRef, blocks: range, accounts: Collection[bytes]
) -> dict[bytes, DueCall | None]:
    """Return account → the call for its last opening in some blocks, or None if members send none.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    spec, last = network.chain(final.chain), dict[bytes, EscrowedLeg]()
    address, until = spec.contract("Escrow") or b"", blocks.start - 1
    end = final if final.number in blocks else (await chain.by_number([blocks[-1]]))[0].ref
    while until < end.number:
        until, logs = await chain.span([address], until + 1, end, [PREPARED_TOPIC])
        rows = ((log.topics[1:], log.data) for log in logs)
        for (flow, index), data in well_formed(rows, topics=2, words=12):
            one = escrow.decoded(spec.id, address, flow, index, data)
            account = network.account(one.leg.payer, one.leg.account)
            if account in accounts and _reserves_credit(spec, one):
                last[account] = one
    listed = {token.address for token in spec.tokens}
    calls: dict[bytes, DueCall | None] = dict.fromkeys(last)
    for account, one in last.items():
        if one.leg.deposit and one.leg.token not in listed:  # an abort would call that token
            head = (await chain.head()).ref  # the flow is decided, and an outcome never changes
            outcome = await chain.call(address, encode_call("Escrow", "outcome", one.flow), head)
            if int.from_bytes(outcome) != COMMIT:
                continue
        calls[account] = replace(_pay_once(one), occasion=1)
    return calls
