"""Ask keepers for an account's pools, deleveraging places and margin parameters.

No contract knows them. The answer is not verified against a seal, so it changes only what the
client shows.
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
from keeper.margin.marks import Marks
from keeper.settings.parameters import MarginParameters, Parameters
from keeper.snapshot.objects import AccountPool, QueuePlace
from keeper.web.client import request_sync

CHANGED = "governance has changed the margins, but `protect` acts by the founding ones"
TIMEOUT_S = 3.0
"""The wait for each keeper. It is short, because a stop loss may be due."""


class _Answer(msgspec.Struct):
    """The keys of `AccountCover` in a keeper's `/account`."""

    time: int | None = None
    pools: tuple[AccountPool, ...] = ()
    deleveraging: tuple[QueuePlace, ...] = ()
    warnings: tuple[str, ...] = ()
    parameters: str = ""

    def changed(self, founding: MarginParameters) -> MarginParameters | None:
        """Return the margins in force if they differ. Raise `ValueError` if they are unusable."""
        if not self.parameters:
            return None
        margins = Parameters.decode(bytes.fromhex(self.parameters)).margin
        if founding.chain_of.keys() - margins.chain_of.keys():
            raise ValueError("the keeper's parameters lack a chain of this network")
        return None if margins == founding else margins


def changed_margins(
    inputs: MarginInputs, urls: Sequence[str], known: MarginParameters | None = None
) -> MarginParameters | None:
    """Return the margins in force unless they are the founding ones; `known` without an answer."""
    answer = _ask(inputs, urls)
    return known if isinstance(answer, str) else answer[1]


def with_margins(inputs: MarginInputs, margins: MarginParameters | None) -> MarginInputs:
    """Return the inputs with the result of `changed_margins`."""
    if margins is None:
        return inputs
    old = inputs.engine.marks
    marks = Marks(old.prices, old.funding, margins, old.ages, old.fixed_latency, old.payable)
    return replace(inputs, engine=Engine(marks))


def with_cover(inputs: MarginInputs, urls: Sequence[str]) -> MarginInputs:
    """Return an account with its pools, and without the gains that they cannot pay."""
    if not inputs.traded:
        return inputs
    if isinstance(reply := _ask(inputs, urls), str):
        return replace(inputs, state=replace(inputs.state, cover_unknown=reply))
    answer, margins = reply
    inputs = with_margins(inputs, margins)
    payable = {ChainId(pool.chain): max(0, min(PPM, pool.payable_ppm)) for pool in answer.pools}
    inputs = replace(inputs, engine=Engine(inputs.engine.marks.replace(payable=payable)))
    state = replace(
        inputs.estimated().state,
        pools=answer.pools,
        deleveraging=answer.deleveraging,
        warnings=(*answer.warnings, CHANGED) if margins else answer.warnings,
    )
    return replace(inputs, state=state)


def _ask(
    inputs: MarginInputs, urls: Sequence[str]
) -> tuple[_Answer, MarginParameters | None] | str:
    """Return the first fresh answer with its changed margins, or why there is none."""
    errors = []
    for url in urls[:MAX_KEEPERS]:
        try:
            response = request_sync(
                "GET",
                url,
                path="/account",
                params={"id": inputs.state.account.hex()},
                timeout_s=TIMEOUT_S,
            )
            if response.status != 200:
                errors.append(f"{response.origin} lacks the account (HTTP {response.status})")
            elif (answer := msgspec.json.decode(response.body, type=_Answer)).time is None:
                errors.append(f"{response.origin} reports none, as before rule set 4")
            elif (age_s := CLOCK.unix_s() - answer.time) > STALE_S:
                errors.append(f"the snapshot of {response.origin} is {age_s:,} s old")
            else:
                return answer, answer.changed(inputs.engine.marks.parameters)
        except (FlowkeeperError, ValueError, msgspec.DecodeError) as error:
            errors.append(str(error))
    return "; ".join(errors) or 'network.json lists no keeper under "api"; name one with --api URL'
