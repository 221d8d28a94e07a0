"""Show the set-up page until its owner has decided, and keep the choices of an unfinished run."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from keeper.cli.guard.owner_wallet import OwnerWallet
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.difference import OrderPlan
from keeper.guard.setup.drafts import draft_file, read_draft
from keeper.guard.setup.edits import IntentEdit
from keeper.guard.setup.signing.choices import Choices, PlanEditor
from keeper.guard.setup.signing.grant import with_draft
from keeper.guard.setup.signing.signers import payer_proposal, validate_plan


def choices_file(guard: GuardContext, signer: bytes) -> Path:
    """Return where the choices of an unfinished set-up are kept, beside its draft."""
    return draft_file(guard, signer).with_suffix(".choices")


async def decided_plan(
    guard: GuardContext,
    wallet: OwnerWallet,
    plan: OrderPlan,
    edit: IntentEdit,
    venues: Sequence[str],
    *,
    is_whole: bool,
) -> OrderPlan:
    """Let the owner change a plan on the page, and return the result.

    A repeated command starts with the unfinished run's choices, so it finds a Safe's orders again.

    Raises:
        LocalError: the owner did not decide, the port is taken, or a needed chain cannot be read.
    """
    if not (wallet.port and plan.planners):
        return plan
    facts, advice = plan.facts, ""
    if any(loan.signed for loan in facts.loans) and plan.standing:
        await validate_plan(guard, plan)  # before the owner spends time on the page
    if not plan.standing and (option := await payer_proposal(guard, facts)):
        advice = f"To use the funds of this wallet's owner, repeat the command with {option}"
    draft, path = read_draft(draft_file(guard, facts.signer)), choices_file(guard, facts.signer)
    editor = PlanEditor(
        plan, edit.renewed(venues), is_whole, lambda one: with_draft(one, draft)[0], advice
    )
    start = editor.unchanged if edit.is_about_sales else editor.suggested
    options = f"{plan.intent.owner.hex()} {edit}"
    with suppress(OSError, ValueError, msgspec.DecodeError):
        earlier = msgspec.json.decode(path.read_bytes(), type=tuple[str, Choices])
        if draft and earlier[0] == options:
            editor.plan(earlier[1])  # refuses choices that no longer suit the loans
            start = earlier[1]

    def parsed(body: bytes) -> Choices:
        return msgspec.json.decode(body, type=Choices) if body else start

    choices = parsed(await wallet.decide(lambda body: editor.proposal(parsed(body))))
    path.write_bytes(msgspec.json.encode((options, choices)))
    return editor.plan(choices)
