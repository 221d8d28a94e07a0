"""Pledge or lock a payer's legs of a flow. Nothing is sent unless every leg can succeed."""

from collections import Counter
from collections.abc import Mapping

from keeper.common.errors import ConfigError
from keeper.common.formatting import utc_time
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.records.escrow import STAGE_LOCKED, STAGE_PLEDGED, Flow, FlowLeg
from keeper.flows.terms import token_text
from keeper.settings.waits import wait_text
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.receiver import check_payment
from keeper.trader.connection.session import Connection, ContractCall
from keeper.trader.connection.waits import waits_on
from keeper.trader.venue.flow_triggers import refuse_beside_triggers


def stage_of(connection: Connection, flow: Flow, index: int) -> int:
    """Return the stage that a leg has reached in its escrow."""
    leg = flow.legs[index]
    (stage,) = connection.read(leg.chain, leg.escrow, "Escrow", "stage", flow.id, leg.hash)
    return int(stage)


def pledge_or_lock(
    connection: Connection, flow: Flow, function: str, *, force: bool = False
) -> list[str]:
    """Call the escrow's "pledge" or "prepare" for a payer's remaining legs; return the hashes.

    Raises:
        ConfigError: the owner pays no leg.
        RefusedError: a leg would fail. Or, without `force`, the flow opens a position and one of
            its positions has a trigger.
    """
    own = [leg for leg in flow.legs if leg.payer == connection.owner]
    if not own:
        raise ConfigError(
            f"no leg is paid by 0x{connection.owner.hex()}",
            where="--key",
            remedy="give a payer's key",
        )
    target = STAGE_LOCKED if function == "prepare" else STAGE_PLEDGED
    dues = {
        leg: (leg.due if target == STAGE_LOCKED else 0) + (0 if stage else leg.deposit)
        for leg in own
        if (stage := stage_of(connection, flow, leg.index)) < target
    }
    calls = {
        leg: ContractCall(leg.escrow, encode_call("Escrow", function, *flow.entry(leg.index)))
        for leg in dues
    }
    if dues and not force:
        refuse_beside_triggers(connection, own)
    _check_together(connection, dues)
    for leg, due in dues.items():
        # A payer with a deposit at stake must be able to lock.
        is_first = target == STAGE_PLEDGED or not flow.terms.arm_by
        if is_first and not (leg.trades or any(leg.vault)):
            check_payment(connection, leg.receiver[12:], leg.chain)
        _simulate(connection, flow, leg, calls[leg], due)
    sent = []
    for leg, due in dues.items():
        approval = connection.approval(leg.chain, leg.token, leg.escrow, due) if due else []
        sent += connection.transact(
            leg.chain, [*approval, calls[leg]], f"{function} leg {leg.index}"
        )
    if sent:
        wait_s = max(waits_on(connection, leg.chain).decision_s for leg in flow.legs)
        connection.progress(f"keepers decide the flow {wait_text(wait_s)} after its last lock")
    return sent


def _check_together(connection: Connection, dues: Mapping[FlowLeg, int]) -> None:
    """Check what the legs share, and a simulation of each one alone would miss."""
    totals, openings = Counter[tuple[ChainId, bytes]](), Counter[tuple[ChainId, bytes, int]]()
    for leg, due in dues.items():
        totals[leg.chain, leg.token] += due
        openings[leg.chain, leg.vault, leg.account] += bool(leg.opens)
        needed, cause = totals[leg.chain, leg.token], ""
        held = due and connection.read_word(leg.chain, leg.token, "balanceOf(address)", leg.payer)
        if due and held < needed:
            token = token_text(connection.spec, leg)
            cause = f"the wallet holds {held:,} units of {token}, and its legs need {needed:,}"
        elif openings[leg.chain, leg.vault, leg.account] > 1:
            cause = "a venue reserves an account's credit for only one opening at a time"
        elif not connection.gas_balance(leg.chain):
            cause = "the wallet has no native token to pay for gas"
        if cause:
            raise RefusedError(_failure(leg, cause), where=f"chain {leg.chain}")


def _simulate(
    connection: Connection, flow: Flow, leg: FlowLeg, call: ContractCall, due: int
) -> None:
    try:
        connection.call(leg.chain, call.to, call.data)
    except RefusedError as error:
        # The escrow takes the tokens last, which fails until they are approved.
        is_own = any(name in error.reason for name in ("escrow: ", "perps: ", "breaker: "))
        is_token = not is_own or "token refused" in error.reason
        if is_token and due and connection.approval(leg.chain, leg.token, leg.escrow, due):
            return
        if error.reason == "perps: credit expired":
            account = connection.spec.account(leg.payer, leg.account)
            ((_, _, expiry, _),) = connection.read(leg.chain, leg.vault, "Perps", "credit", account)
            if expiry >= connection.clock(leg.chain):
                error.what = (
                    f"the credit ends at {utc_time(expiry)}, and must outlast the flow's deadline"
                    f" of {utc_time(flow.terms.lock_by)}"
                )
                error.remedy = "renew the credit, or shorten `keeper trade flow draft --within`"
        error.what = _failure(leg, error.what)
        raise


def _failure(leg: FlowLeg, cause: str) -> str:
    return f"nothing was sent, because leg {leg.index} would fail: {cause}"
