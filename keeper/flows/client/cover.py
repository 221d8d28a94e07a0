"""Ask keepers for an account's pools and deleveraging places, which no contract knows.

The answer is not verified against a seal, so it changes only what the client shows.
"""

from collections.abc import Sequence
from dataclasses import replace

import msgspec

from keeper.common.clock import CLOCK
from keeper.common.errors import FlowkeeperError
from keeper.common.units import PPM, ChainId
from keeper.flows.client.account import MarginInputs
from keeper.flows.client.standby_orders import MAX_KEEPERS, STALE_S
from keeper.margin.engine import Engine
from keeper.snapshot.objects import AccountPool, QueuePlace
from keeper.web.client import request_sync


class _Answer(msgspec.Struct):
    """The keys of `AccountCover` in a keeper's `/account`."""

    time: int | None = None
    pools: tuple[AccountPool, ...] = ()
    deleveraging: tuple[QueuePlace, ...] = ()
    warnings: tuple[str, ...] = ()


def with_cover(inputs: MarginInputs, urls: Sequence[str]) -> MarginInputs:
    """Return an account with its pools, and without the gains that they cannot pay."""
    if not inputs.traded:
        return inputs
    answer = _ask(inputs.state.account, urls)
    if isinstance(answer, str):
        return replace(inputs, state=replace(inputs.state, cover_unknown=answer))
    payable = {ChainId(pool.chain): max(0, min(PPM, pool.payable_ppm)) for pool in answer.pools}
    inputs = replace(inputs, engine=Engine(inputs.engine.marks.replace(payable=payable)))
    state = replace(
        inputs.estimated().state,
        pools=answer.pools,
        deleveraging=answer.deleveraging,
        warnings=answer.warnings,
    )
    return replace(inputs, state=state)


def _ask(account: bytes, urls: Sequence[str]) -> _Answer | str:
    """Return the first fresh answer, or why there is none."""
    errors = []
    for url in urls[:MAX_KEEPERS]:
        try:
            response = request_sync("GET", url, path="/account", params={"id": account.hex()})
            if response.status != 200:
                errors.append(f"{response.origin} lacks the account (HTTP {response.status})")
            elif (answer := msgspec.json.decode(response.body, type=_Answer)).time is None:
                errors.append(f"{response.origin} reports none, as before rule set 4")
            elif (age_s := CLOCK.unix_s() - answer.time) > STALE_S:
                errors.append(f"the snapshot of {response.origin} is {age_s:,} s old")
            else:
                return answer
        except (FlowkeeperError, msgspec.DecodeError) as error:
            errors.append(str(error))
    return "; ".join(errors) or 'network.json lists no keeper under "api"; name one with --api URL'
