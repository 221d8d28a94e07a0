"""A payment goes only to an address that can use it, and every command that pays checks that."""

from types import SimpleNamespace

import pytest
import typer

from keeper.chain.rpc import endpoint_down
from keeper.cli.main import app
from keeper.common.errors import ConfigError, UnreachableError
from keeper.transactions.receiver import check_receiver
from tests.support.command_reach import Source
from tests.support.generated.reference_pages import below

BASE, ARBITRUM, ETHEREUM, TO = 8453, 42161, 1, b"r" * 20
SAFE, UNUSED, USED = ("0x6080", "0x1"), ("0x", "0x0"), ("0x", "0x3")
DELEGATED, DOWN, MALFORMED = ("0xef0100" + "11" * 20, "0x1"), (), (None, None)


def chain(account):
    async def call(method, _params):
        if not account:
            raise endpoint_down("node", "refused")
        return account[method == "eth_getTransactionCount"]

    return None if account is None else SimpleNamespace(endpoints=SimpleNamespace(call=call))


async def pay_on_base(*accounts, may_be_unused=False):
    chains = dict(zip((BASE, ARBITRUM, ETHEREUM), map(chain, accounts), strict=True))
    await check_receiver(chains, TO, [BASE], may_be_unused=may_be_unused)


@pytest.mark.parametrize(
    "accounts",
    [
        (UNUSED, UNUSED, USED),
        (SAFE, UNUSED, DOWN),
        (USED, DOWN, None),
        (UNUSED, USED, DOWN),
        (UNUSED, DELEGATED, DOWN),
    ],
)
async def test_an_ordinary_receiver_is_paid_also_while_a_chain_is_down(accounts):
    await pay_on_base(*accounts)


@pytest.mark.parametrize("third", [UNUSED, DOWN])
async def test_a_contract_wallet_is_not_paid_where_it_does_not_exist(third):
    with pytest.raises(ConfigError, match=r"(?i)contract on arbitrum.* not exist on base"):
        await pay_on_base(UNUSED, SAFE, third, may_be_unused=True)


async def test_a_home_with_one_chain_pays_an_unused_address_only_with_the_option():
    with pytest.raises(ConfigError, match="has sent no transaction") as refusal:
        await check_receiver({BASE: chain(UNUSED)}, TO, [BASE])
    assert "--unused-receiver" in refusal.value.remedy
    await check_receiver({BASE: chain(UNUSED)}, TO, [BASE], may_be_unused=True)


@pytest.mark.parametrize(
    "accounts",
    [*((UNUSED, UNUSED, unread) for unread in (DOWN, MALFORMED, None)), (DOWN, SAFE, UNUSED)],
)
async def test_an_unread_chain_is_no_proof(accounts):
    with pytest.raises(UnreachableError, match="cannot be read"):
        await pay_on_base(*accounts)


async def test_each_paying_chain_needs_the_wallet():
    with pytest.raises(ConfigError, match=r"(?i)not exist on arbitrum"):
        await check_receiver({BASE: chain(SAFE), ARBITRUM: chain(UNUSED)}, TO, [BASE, ARBITRUM])


@pytest.mark.parametrize(("to", "cause"), [(TO, "is a token"), (bytes(20), "zero address")])
async def test_a_token_and_the_zero_address_are_refused(to, cause):
    with pytest.raises(ConfigError, match=cause):
        await check_receiver({BASE: chain(SAFE)}, to, [BASE], [TO])


RECEIVER_NAMES = {"to", "who", "receiver", "recipient", "beneficiary", "payee", "destination"}
WITH_A_RECEIVER_IN_A_FILE = {
    "trade intent open",
    "trade intent sign",
    "trade flow open",
    "trade flow lock",
}
NO_PAYMENT_TO_AN_EVM_ADDRESS = {
    "mode": "It names a mode.",
    "policy promote": "It names a mode.",
    "bridge test": "It names a chain, on which the sending key is paid.",
    "network governor hand-over": "The nominee must accept on each chain.",
    "devnet coins send": "It pays on a Bitcoin-family chain.",
    "trade bitcoin ask": "It pays on a Bitcoin-family chain.",
    "trade bitcoin exit": "It pays on a Bitcoin-family chain.",
}


@pytest.mark.slow
def test_every_command_with_a_receiver_checks_it():
    source, tree = Source("keeper"), below(typer.main.get_command(app), "keeper")
    commands = {name.removeprefix("keeper "): command for name, command in tree}
    paying = WITH_A_RECEIVER_IN_A_FILE | {
        name
        for name, command in commands.items()
        if RECEIVER_NAMES & {parameter.name for parameter in command.params}
    }
    check = f"{check_receiver.__module__}.{check_receiver.__name__}"
    unchecked = {name for name in paying if check not in source.reached_by(commands[name])}
    assert unchecked == NO_PAYMENT_TO_AN_EVM_ADDRESS.keys()
    for name in paying - unchecked:
        assert "unused_receiver" in {one.name for one in commands[name].params}, name
