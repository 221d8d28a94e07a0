"""Deploy a helper contract that a live keeper needs and that its chain lacks.

A helper has no owner, and the deterministic deployment proxy creates it at an address that follows
from its code. It therefore makes no difference which account deploys it, or which keeper is first.
"""

from dataclasses import dataclass

from keeper.chain.port import Call as Read
from keeper.chain.port import Chain
from keeper.common.formatting import chain_name, gas
from keeper.common.hashing import keccak
from keeper.common.units import Wei, ceil_div
from keeper.transactions.executor import Executor
from keeper.transactions.request import SenderRole, TransactionRequest
from keeper.venues.close_contract import CREATE2_DEPLOYER
from keeper.venues.port import outputs, urgent_price

LIFETIME_S = 120
"""A deployment that is not mined within this time is cancelled."""
MIN_FEE_FACTOR, MAX_FEE_FACTOR = 2, 4
"""Multiples of the expected fee: what the account must be able to spend, and the most it may."""
_SHOWN_WEI = 10**14
"""The precision in which gas is shown."""


@dataclass(frozen=True, slots=True)
class HelperContract:
    """A contract that the deterministic deployment proxy creates.

    Args:
        name: for messages.
        creation: the proxy's call data, which is a salt and the creation code.
        probe: a read that returns data only once the contract exists.
    """

    name: str
    creation: bytes
    probe: Read


async def deploy_if_missing(
    helper: HelperContract, chain: Chain, executor: Executor, role: SenderRole, reserve_wei: int = 0
) -> None:
    """Return once the helper is on the chain. A mode that sends nothing returns at once.

    The account keeps `reserve_wei` for its other work. The request is urgent, so it does not hold
    up the account's next transaction, and is cancelled if its fee cap would.

    Raises:
        RemoteFault: the chain cannot be read.
        ValueError: the helper could not be deployed. The caller may try again.
    """
    sender = executor.address(chain.id, role)
    if sender is None:
        return
    for earlier in executor.open_requests(chain.id, role):
        if earlier.data == helper.creation:
            outcome = await executor.wait(earlier.key, wait_for_finality=False)
            if outcome.succeeded:
                return
    state = await executor.signing_state(chain.id, role)
    assert state is not None, "the account exists"
    head = state.head
    if any(await outputs(chain, [helper.probe], head.ref)):
        return
    failed = f"the contract {helper.name} cannot be deployed on {chain_name(chain.id)}"
    simulation = await chain.simulate(Read(CREATE2_DEPLOYER, helper.creation, sender), head.ref)
    if not simulation.ok:
        raise ValueError(f"{failed}: its simulation fails: {simulation.cause}")
    if not simulation.output:
        raise ValueError(
            f"{failed}: the chain lacks the deterministic deployment proxy;"
            " github.com/Arachnid/deterministic-deployment-proxy explains how to add it"
        )
    fees = state.fees.for_call(helper.creation)
    fee = simulation.gas * urgent_price(fees) + fees.rollup_fee(simulation.gas)
    spare = (state.balance or 0) - reserve_wei
    if (missing := MIN_FEE_FACTOR * fee - spare) > 0:
        missing = ceil_div(missing, _SHOWN_WEI) * _SHOWN_WEI
        raise ValueError(f"{failed}: send {gas(missing, chain.id)} for gas to 0x{sender.hex()}")
    request = TransactionRequest(
        key=keccak(helper.creation + head.ref.hash),
        chain=chain.id,
        role=role,
        to=CREATE2_DEPLOYER,
        data=helper.creation,
        deadline=head.timestamp + LIFETIME_S,
        fee_cap=Wei(min(spare, MAX_FEE_FACTOR * fee)),
        why=f"deploy the contract {helper.name}",
        urgent=True,
    )
    outcome = await executor.submit(request, wait_for_finality=False)
    if not outcome.succeeded:
        raise ValueError(f"{failed}: {outcome.failure}")
