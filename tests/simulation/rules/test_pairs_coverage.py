"""The checker of pairs calls each contract function that changes state, or has a reason not to.

For a new function that can spend or bind an owner's collateral, add an action to
tests/support/pairs/actions.py and to a world. For any other, add its reason here.
"""

from importlib.resources import files

from keeper.contracts import artifact
from tests.support.pairs.actions import ACTIONS
from tests.support.pairs.checker import Move, check
from tests.support.pairs.worlds import WORLDS

EXCUSED_CONTRACTS = {
    "Only devnets deploy it.": "DevCctp DevFeed DevHookMessenger DevToken",
    "It acts on third-party loans.": "Close ConditionalRepay Protect Repay UnwindV2",
    "It holds no collateral, and serves the founder, the governor or the members.": (
        "Bonds Breaker Committee Factory Insurance Snapshots"
    ),
}
EXCUSED_FUNCTIONS = {
    "Only the deployer calls it.": "Awards.bind Escrow.bind Intents.bind Perps.bind Vault.bind",
    "Only members can call it.": "Vault.hand_over",
    "It executes a decision, which the modelled members deliver whenever a rule makes it.": (
        "Awards.execute Awards.heartbeat Awards.void Escrow.settle Intents.claim"
        " Intents.claim_with_rebate Intents.refund Perps.apply_credit Vault.challenge_exit"
        " Perps.fill_quoted Vault.release Vault.stop Vault.transfer"
    ),
    "Only another contract of the network can call it.": (
        "Perps.liquidate Perps.open_for Perps.promise Perps.reduce_for"
    ),
    "It moves only tokens that come from a wallet, and no collateral.": (
        "Escrow.compensate Escrow.pledge Intents.collect Intents.escape Intents.open"
        " Intents.openFor Standby.cancel Standby.claim Standby.escape Standby.fill Standby.lock"
        " Standby.pay Standby.pay_step Standby.read_loan Standby.repay_step Standby.request"
        " Standby.withdraw"
    ),
    "It changes no owner's equity or credit.": (
        "Perps.distribute Perps.flag Perps.settle Perps.unflag Vault.register"
    ),
    "It has the effect of `deposit`.": "Vault.deposit_for",
    "It returns a queued payment as `take_back` does, and needs a false seal.": "Vault.challenge",
    "It only ends a position or a reservation, once keepers have stopped.": (
        "Escrow.escape Perps.liquidate_public"
    ),
}


def named_in(reasons: dict[str, str]) -> set[str]:
    return {name for names in reasons.values() for name in names.split()}


def test_every_function_that_changes_state_is_called_or_excused():
    artifacts = (files("keeper.contracts") / "artifacts").iterdir()
    contracts = {path.name.removesuffix(".json") for path in artifacts if path.is_file()}
    assert named_in(EXCUSED_CONTRACTS) <= contracts
    functions = {
        f"{contract}.{entry['name']}"
        for contract in contracts - named_in(EXCUSED_CONTRACTS)
        for entry in artifact(contract).abi
        if entry["type"] == "function" and entry["stateMutability"] not in ("view", "pure")
    }
    called = set()
    for world in map(WORLDS.get, ("lender", "queue", "rebates", "migration", "retired")):
        outcome = check(world, [(Move(action, 0),) for action in world.actions])
        called |= set(map(".".join, outcome.called))
    assert functions - called == named_in(EXCUSED_FUNCTIONS)


def test_every_action_belongs_to_a_world():
    assert {action for world in WORLDS.values() for action in world.actions} == set(ACTIONS)
