"""Run local chains with test tokens and price feeds, on which a founder rehearses a deployment.

anvils ─▶ USDC and feeds on each ─▶ mine.toml, deployer.key, admin.key, env.sh

The plan is the new network's deployment configuration, in mine.toml because the example network is
named "mine".
"""

import shlex
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from eth_utils.address import to_checksum_address

from keeper.chain.concurrent import gather
from keeper.chain.port import RECENT_STATES
from keeper.common.units import ChainId, symbol, symbol_text
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil
from keeper.devnet.cluster import write_key
from keeper.devnet.feeds import FIRST_PRICES
from keeper.devnet.launch import FIRST_CHAIN, PASSWORD, TICK_MS
from keeper.devnet.nodes.clients import ChainClient
from keeper.devnet.nodes.litecoind import CHAIN, LEDGER, Litecoind, run_litecoind
from keeper.devnet.reaper import RegisterChild, run_reaper
from keeper.devnet.sizing import DevnetSize
from keeper.network.deploy import plan_template
from keeper.network.deploy.contract_calls import creation
from keeper.settings.keys import address_of
from keeper.settings.network import ChainSpec, Feed, Token

PLAN, VARIABLES = "mine.toml", "env.sh"
DEPLOYER, ADMIN = 2, 3
"""Mnemonic accounts; account 0 publishes the prices."""
COLLATERAL, MARKET, COIN = "USDC", "ETH-USD", "LTC"


@dataclass(slots=True)
class Rehearsal:
    """Two running chains: the hub, then the venue.

    Args:
        contracts: each chain's test token and feeds.
        wallets: the owners of the feeds.
        register_child: registers a process that must stop when this one exits.
        host: the address at which the chains listen.
        litecoin_daemons: the daemon of a Litecoin chain, if the network is to have one.
        price_requested: set it to make the publisher (feeds.py) post the prices now.
    """

    folder: Path
    anvils: Sequence[Anvil]
    contracts: Sequence[ChainSpec]
    wallets: dict[ChainId, BatchSender]
    register_child: RegisterChild
    host: str
    litecoin_daemons: Sequence[Litecoind] = ()
    price_requested: bool = False

    @property
    def urls(self) -> dict[ChainId, str]:
        """Each chain's endpoint."""
        return {anvil.chain: f"http://{self.host}:{anvil.port}" for anvil in self.anvils}

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables that all operators share in the tutorials and guides."""
        hub, venue = (f"{chain}={url}" for chain, url in self.urls.items())
        admin = to_checksum_address(address_of(self.anvils[0].key(ADMIN)))
        coins = (
            {"COINS": f"{CHAIN}={self.litecoin_daemons[0].url}"} if self.litecoin_daemons else {}
        )
        return {"HUB": hub, "VENUE": venue, "ADMIN": admin} | coins

    def write_keys(self, folder: Path) -> None:
        """Write the keys of the deployer and the admin. Both accounts have gas."""
        for name, account in (("deployer.key", DEPLOYER), ("admin.key", ADMIN)):
            write_key(folder / name, self.anvils[0].key(account))

    def complete_plan(self, template: str, wait_s: int, tick_ms: int = TICK_MS) -> str:
        """Return a new plan with these tokens and feeds, and with short waits.

        Args:
            template: the text that `keeper network new` writes.
            wait_s: the time between payouts, and the timelock of a committee change.
            tick_ms: the time between two views.
        """
        text = template.replace("tick_ms = 1000", f"tick_ms = {tick_ms}")
        text = text.replace("# payout_s = 86_400", f"payout_s = {wait_s}")
        text = text.replace("# timelock_s = 172_800", f"timelock_s = {wait_s}")
        for chain in self.contracts:
            feeds = {
                symbol_text(feed.market): to_checksum_address(feed.address) for feed in chain.feeds
            }
            token = to_checksum_address(chain.tokens[0].address)
            rows = {
                "tokens": f'{COLLATERAL} = {{ address = "{token}", feed = "{feeds[COLLATERAL]}" }}'
            }
            if MARKET in feeds:
                rows["markets"] = f'{MARKET} = {{ feed = "{feeds[MARKET]}", heartbeat_s = 3_600 }}'
            for table, row in rows.items():
                header = f"[chains.{chain.id}.{table}]\n"
                text = text.replace(header, f"{header}{row}\n")
            if COIN in feeds:  # `ledger` names the kind of Bitcoin-family chain
                text += f'\n[chains.{CHAIN}]\nledger = "{LEDGER}"\nfeed = "{feeds[COIN]}"\n'
        return text

    def write_files(self, wait_s: int) -> None:
        """Write the plan, the keys and the shell variables into the folder."""
        template = plan_template.template("mine", FIRST_CHAIN, list(self.urls.items()))
        (self.folder / PLAN).write_text(self.complete_plan(template, wait_s))
        self.write_keys(self.folder)
        variables = self.variables | {"KEEPER_PASSWORD": PASSWORD}
        lines = [f"export {name}={shlex.quote(value)}\n" for name, value in variables.items()]
        (self.folder / VARIABLES).write_text("".join(lines))


async def _deploy_assets(wallet: BatchSender, priced: Sequence[str]) -> ChainSpec:
    mined = await wallet.send(
        creation("DevToken", "USD Coin", COLLATERAL, 6),
        *(creation("DevFeed", name, FIRST_PRICES[name]) for name in priced),
    )
    token, *feeds = (deployment.contract or b"" for deployment in mined)
    return ChainSpec(
        wallet.chain,
        contracts=(),
        tokens=(Token(symbol(COLLATERAL), token, 6),),
        feeds=tuple(Feed(symbol(name), at) for name, at in zip(priced, feeds, strict=True)),
    )


@asynccontextmanager
async def run_chains(
    folder: Path,
    cache: Path,
    host: str = "127.0.0.1",
    *,
    with_litecoin: bool = False,
    client: ChainClient = ChainClient.ANVIL,
    finality_s: int = 0,
) -> AsyncIterator[Rehearsal]:
    """Run the chains inside the context. The caller publishes the prices.

    Args:
        folder: receives the files; it exists.
        cache: where the client is kept.
        host: another address at which the chains listen besides loopback.
        with_litecoin: also run a Litecoin daemon and its feed on the hub. The caller mines blocks.
        client: runs the chains. geth listens only on loopback.
        finality_s: the time until a block is final; 0 for two blocks.
    """
    run_chain = await client.prepare(folder, cache)
    size = DevnetSize(traders=0, finality_s=finality_s)
    async with AsyncExitStack() as stack:
        register_child = await stack.enter_async_context(run_reaper())
        extra = () if host == "127.0.0.1" else ("--host", host)
        specs = [size.chain(ChainId(FIRST_CHAIN + at), RECENT_STATES) for at in (0, 1)]
        # `keeper network deploy` derives its time limits from the age of the final block.
        specs = [replace(spec, extra=extra, starts_aged=finality_s > 0) for spec in specs]
        anvils = [
            await stack.enter_async_context(run_chain(spec, register_child)) for spec in specs
        ]
        wallets = {
            anvil.chain: BatchSender(anvil.rpc, anvil.chain, anvil.key(0)) for anvil in anvils
        }
        daemons = []
        if with_litecoin:
            daemons.append(
                await stack.enter_async_context(
                    run_litecoind(folder / "litecoin-0", register_child)
                )
            )
        on_hub = (COIN, COLLATERAL) if with_litecoin else (COLLATERAL,)
        priced = zip(wallets.values(), (on_hub, (MARKET, COLLATERAL)), strict=True)
        contracts = await gather([partial(_deploy_assets, *arguments) for arguments in priced])
        yield Rehearsal(folder, anvils, contracts, wallets, register_child, host, daemons)
