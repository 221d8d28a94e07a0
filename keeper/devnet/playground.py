"""The parts of a devnet that traders and policy authors need: a bridge, funds and a faucet.

    before the keepers start   DevCctp on every chain, its attester, `[bridges.usdc]` for every home
    after the scenario         tokens for every keeper's filler and every venue's liquidity pool

The funds come last so that they do not change the balances that a scenario checks.

DevCctp stands in for Circle's USDC bridge, and the attester for its signing service. A keeper's
filler is its `SETTLEMENT` account, which delivers cross-chain orders from its own funds.
"""

import secrets
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager

import trio
from eth_utils.address import to_checksum_address

from keeper.bridges.known import CCTP_FEE_PPM
from keeper.chain.http import HttpRpc
from keeper.common.abi import word
from keeper.common.errors import LocalError
from keeper.common.units import ChainId
from keeper.contracts import artifact
from keeper.contracts.records.positions import pool_account
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import Cluster, DevBridge, scaled_timeout
from keeper.devnet.contract_harness import Contract, ContractHarness
from keeper.devnet.faucet_amounts import FAUCET_WEI
from keeper.devnet.gas_faucet import give_gas
from keeper.devnet.services.cctp_attester import CctpAttester
from keeper.network.deploy.contract_calls import creation, transaction, view
from keeper.settings.keys import address_of
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.transactions.calls import BatchCall, contract_address
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address

BRIDGES = "bridges.toml"
"""The bridge's settings in the devnet's directory, which `keeper network join` copies."""
FUNDED = "funded"
"""An empty file that tells a continued devnet that its fillers and pools have their funds."""
FILLER_TOKENS, POOL_TOKENS = 100_000, 3_000_000
"""Whole tokens on each chain."""
MARGIN_TOKENS = 10_000
"""In a keeper's margin account on the hub, from which it pays the rebates that it bids."""
POOL_CREDIT_S = 60.0
_GAS_LIMIT = 500_000


@asynccontextmanager
async def run_bridge(cluster: Cluster) -> AsyncIterator[None]:
    """Deploy a USDC bridge between all chains, write its settings, and run its attester."""
    key, port = secrets.token_bytes(32), free_port()
    chains = dict(enumerate(cluster.contracts))
    addresses = {}
    for domain, chain in chains.items():
        wallet = cluster.wallets[chain.id]
        addresses[domain] = contract_address(wallet.address, await wallet.nonce())
    async with trio.open_nursery() as nursery:
        for domain, chain in chains.items():
            bridge = creation("DevCctp", domain, chain.tokens[0].address, address_of(key))
            link = ("DevCctp", addresses[domain], "addRemoteTokenMessenger")
            links = [
                transaction(*link, other, word(remote), gas=_GAS_LIMIT)
                for other, remote in addresses.items()
                if other != domain
            ]
            nursery.start_soon(cluster.wallets[chain.id].send, bridge, *links)
    cluster.bridge = DevBridge(key, port, tuple(addresses.values()))
    ends = [(chain.id, addresses[at], chain.tokens[0].address) for at, chain in chains.items()]
    cluster.bridges = bridge_settings(ends, port, CCTP_FEE_PPM)
    await trio.Path(cluster.folder / BRIDGES).write_text(cluster.bridges)
    async with run_attester(cluster, cluster.bridge):
        yield


@asynccontextmanager
async def run_attester(cluster: Cluster, bridge: DevBridge) -> AsyncIterator[None]:
    """Run the attester of a deployed bridge. It also attests the burns of earlier runs."""
    contracts = {
        domain: Contract(
            ContractHarness(cluster.chains[chain.id]),
            to_checksum_address(bridge.contracts[domain]),
            artifact("DevCctp").abi,
        )
        for domain, chain in enumerate(cluster.contracts)
    }
    async with trio.open_nursery() as nursery:
        await nursery.start(CctpAttester(bridge.key, contracts).run, bridge.port)
        yield
        nursery.cancel_scope.cancel()


def bridge_settings(ends: Sequence[tuple[ChainId, bytes, bytes]], port: int, fee_ppm: int) -> str:
    """Return a bridge's sections, given each domain's chain, contract and token."""
    text = (
        f'\n[bridges.usdc]\nkind = "cctp"\nasset = "USDC"\nfee_ppm = {fee_ppm}\n'
        f'service = "http://127.0.0.1:{port}"\np95_s = 15\n'
    )
    for domain, (chain, contract, token) in enumerate(ends):
        bridge = to_checksum_address(contract)
        text += (
            f"\n[bridges.usdc.chains.{chain}]\ndomain = {domain}\n"
            f'messenger = "{bridge}"\ntransmitter = "{bridge}"\n'
            f'token = "{to_checksum_address(token)}"\n'
        )
    return text


def mint_calls(chain: ChainSpec, receiver: bytes, whole_tokens: int) -> list[BatchCall]:
    """Return the calls that mint an amount of each of a chain's test tokens."""
    return [
        transaction(
            "DevToken",
            token.address,
            "mint",
            receiver,
            whole_tokens * 10**token.decimals,
            gas=_GAS_LIMIT,
        )
        for token in chain.tokens
    ]


def deposit_calls(
    chain: ChainSpec, payer: bytes, account: bytes, whole_tokens: int
) -> list[BatchCall]:
    """Return the calls with which `payer` mints USDC and deposits it into a margin account."""
    token = chain.tokens[0]
    amount = whole_tokens * 10**token.decimals
    calls = (
        ("DevToken", token.address, "mint", payer, amount),
        ("DevToken", token.address, "approve", chain.vault, amount),
        ("Vault", chain.vault, "deposit_for", account, token.address, amount),
    )
    return [transaction(*call, gas=2 * _GAS_LIMIT) for call in calls]


def keeper_calls(
    spec: NetworkSpec, chain: ChainSpec, payer: bytes, operator: bytes
) -> list[BatchCall]:
    """Return the calls that fund the filler of an operator key, and its margin account."""
    calls = mint_calls(chain, role_address(operator, SenderRole.SETTLEMENT), FILLER_TOKENS)
    if chain.id == spec.hub:
        calls += deposit_calls(chain, payer, spec.account(address_of(operator)), MARGIN_TOKENS)
    return calls


def is_funded(cluster: Cluster) -> bool:
    """Return whether `fund` has sent its tokens, also in an earlier run."""
    return (cluster.folder / FUNDED).exists()


async def fund(cluster: Cluster) -> None:
    """Fund every keeper's filler and every liquidity pool, and wait until the pools have credit.

    Prices must be published meanwhile.

    Raises:
        LocalError: the keepers gave a pool no credit.
    """
    operators = [keeper.keys.operator for keeper in cluster.keepers if keeper.keys is not None]
    venues = [chain for chain in cluster.contracts if chain.contract("Perps") is not None]
    async with trio.open_nursery() as nursery:
        for chain in cluster.contracts:
            wallet = cluster.wallets[chain.id]
            calls = [
                call
                for operator in operators
                for call in keeper_calls(cluster.spec, chain, wallet.address, operator)
            ]
            if chain in venues:
                pool = pool_account(cluster.spec, chain.id)
                calls += deposit_calls(chain, wallet.address, pool, POOL_TOKENS)
            nursery.start_soon(wallet.send, *calls)
    await trio.Path(cluster.folder / FUNDED).touch()
    await cluster.skip_finality()
    with trio.move_on_after(scaled_timeout(POOL_CREDIT_S)):
        for chain in venues:
            while not await _pool_credit(cluster, chain):  # noqa: ASYNC110  # the chain is polled
                await trio.sleep(0.5)
        return
    raise LocalError(
        "the keepers gave a liquidity pool no credit",
        where=str(cluster.folder),
        remedy="look into keeper-*/keeper.log there",
    )


async def _pool_credit(cluster: Cluster, chain: ChainSpec) -> int:
    rpc, pool = cluster.chains[chain.id].rpc, pool_account(cluster.spec, chain.id)
    return int((await view(rpc, "Perps", chain.contract("Perps"), "credit", pool))[0])


async def faucet(
    specs: Sequence[ChainSpec], urls: Mapping[str, str], receiver: bytes, whole_tokens: int
) -> Sequence[ChainId]:
    """Give an address gas and test tokens on every chain, and return these chains."""

    async def give(chain: ChainSpec) -> None:
        rpc = HttpRpc(urls[str(chain.id)])
        # A new sender each time, so that concurrent requests do not compete for a nonce.
        sender = BatchSender(rpc, chain.id, secrets.token_bytes(32))
        async with aclosing(rpc):
            await give_gas(rpc, chain.id, sender.address, 2 * FAUCET_WEI)
            gas = BatchCall(receiver, value=FAUCET_WEI, gas=_GAS_LIMIT)
            await sender.send(gas, *mint_calls(chain, receiver, whole_tokens))

    chains = [chain for chain in specs if not chain.ledger]  # a ledger is a Bitcoin-family chain
    async with trio.open_nursery() as nursery:
        for chain in chains:
            nursery.start_soon(give, chain)
    return [chain.id for chain in chains]
