"""Scenario: UTXO coins as collateral, from deposit to withdrawal, across a committee change.

owner's key on the hub ─▶ address ─▶ coins ─▶ certified credit ─▶ a position at the venue
a keeper joins ─▶ new committee and key: the coins move to it while payments continue
prices fall ─▶ liquidation ─▶ the loss is paid in coins ─▶ the rest is withdrawn

The coins are litecoin on a local chain. Certified means sealed. The reported amounts come from the
Litecoin daemons and the chains.
"""

from dataclasses import dataclass, replace
from typing import Any

import trio
from coincurve import PrivateKey

from keeper.chain.bitcoin.daemons import amount_of
from keeper.chain.bitcoin.encoding import locking_script
from keeper.chain.bitcoin.hub_events import EXIT_KEY_TOKEN
from keeper.chain.bitcoin.ledger import COINS_TOPIC, VAULT_KEY_TOPIC, VaultUtxo, decode_coins
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.vault import NO_EXIT_KEY, vault_address
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.units import PPM, symbol
from keeper.contracts.records.committee import installed
from keeper.contracts.records.events import signed
from keeper.contracts.records.perps import POSITION_TOPIC
from keeper.contracts.records.positions import pool_account
from keeper.contracts.records.vault import balance
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import Feeds, publishing_prices
from keeper.devnet.launch import Announce
from keeper.devnet.nodes.litecoind import FIRST_PRICE, LEDGER, UNITS_PER_COIN
from keeper.devnet.results import ChainFacts, executions, read_chains, read_store
from keeper.devnet.scenarios.liquidation import (
    MARKET,
    all_credited,
    all_sealed,
    cut_passed,
    until,
    wait_until_idle,
)
from keeper.devnet.scenarios.report import conserved
from keeper.devnet.traders import Trader, TraderActions, make_trader, venue_chain
from keeper.flows.certified_state import CertifiedState, load_state
from keeper.flows.deposits import deposit_address
from keeper.network.deploy.contract_calls import transaction
from tests.support.scenarios.clusters import add_keeper

DEPOSIT = 200 * UNITS_PER_COIN
LEVERAGE_PPM = 5_000_000
"""Leverage on the coins' full value. Their haircut allows at most six."""
SHOCK_PPM = -140_000


@dataclass(frozen=True, slots=True)
class VaultMovements:
    """The vault's coin movements according to the daemon's blocks, in base units."""

    paid_in: int
    paid_out: int
    fees: int
    left: int


async def run(cluster: Cluster, announce: Announce) -> dict[str, Any]:
    """Run the scenario on a cluster whose UTXO chain is `mining`, and return its report."""
    async with publishing_prices(cluster) as (feeds, _):
        return await _Scenario(cluster, feeds, announce).play()


class _Scenario:
    """The scenario's steps for one trader whose only collateral is coins."""

    def __init__(self, cluster: Cluster, feeds: Feeds, announce: Announce) -> None:
        self.cluster, self.feeds, self.announce = cluster, feeds, announce
        # Only the UTXO chain has a `ledger`, which names its network.
        self.spec = next(chain for chain in cluster.spec.chains if chain.ledger)
        self.vault = self.spec.contract("Vault") or b""
        self.rules, self.daemon = NETWORKS[LEDGER], cluster.litecoin_daemons[0]
        value_uusd = DEPOSIT * FIRST_PRICE // 10**10
        trader = make_trader(cluster, 0, value_uusd, LEVERAGE_PPM, feeds.prices[MARKET])
        # The trader deposits no tokens on the hub.
        self.trader: Trader = replace(trader, on_hub=0)
        self.exit_key = PrivateKey().public_key.format()[1:]
        """The x coordinate of the key with which the owner could exit without keepers."""
        self.pool = pool_account(cluster.spec, venue_chain(cluster).id)
        self.members, self.start_height = list(cluster.keepers), 0

    async def play(self) -> dict[str, Any]:
        """Run all steps and return the report."""
        cluster, announce = self.cluster, self.announce
        await cluster.wait("a sealed view", all_sealed, 90)
        self.start_height = await self.daemon.call("getblockcount")
        actions = TraderActions(cluster, [self.trader])
        await actions.fund()
        # A withdrawal request for this pseudo-token registers its amount as the exit key.
        await self._request_withdraw(
            EXIT_KEY_TOKEN, int.from_bytes(self.exit_key, "big"), self.trader.owner
        )
        announce("the owner's key is registered on the hub; waiting for a deposit address")
        address = await self._address()
        await self.daemon.pay(address, DEPOSIT)
        announce(f"{DEPOSIT // UNITS_PER_COIN} LTC are on their way to {address}")
        await actions.deposit_and_request_credit()
        await until("credit for coins", lambda: all_credited(actions), 120)
        last = await actions.open()
        await cluster.wait("a cut with the position", cut_passed(actions.venue.id, last), 60)
        announce("credit is sealed, a position is open; one more keeper joins")
        await self._add_keeper()
        await self.feeds.move(MARKET, SHOCK_PPM)
        announce(f"{MARKET} moves by {SHOCK_PPM * 100 / PPM:+.1f} %")
        await until("a loss paid in coins", lambda: self._coins(self.pool), 240)
        await self._wait_until_idle()
        announce(
            "keepers liquidated, and the loss is paid in coins; the trader closes what is left"
        )
        await self._close(actions)
        await self._wait_until_idle()
        first = await self._withdraw_share(divisor=2)
        announce(
            f"{first / UNITS_PER_COIN:g} LTC are paid out; waiting for the next committee's key"
        )
        await self._wait_for_key_rotation()
        announce("all outputs have moved to the next key; withdrawing the rest")
        second = await self._withdraw_share(divisor=1)
        await self._wait_until_idle()
        return await self._report(first + second)

    async def _wait_until_idle(self) -> None:
        """Wait until the first committee's members have nothing open."""
        await wait_until_idle(self.cluster, "everything cleared", 240, self.members)

    async def _close(self, actions: TraderActions) -> None:
        """Close the rest of the position."""
        table = (await self._state()).tables[actions.venue.id]
        perps, market = actions.venue.contract("Perps") or b"", symbol(MARKET)
        data = table.get(perps, POSITION_TOPIC, self.trader.account, market) or bytes(32)
        size = signed(data, 0)
        if size:
            closed = await actions.close([replace(self.trader, size=size)])
            passed = cut_passed(actions.venue.id, closed)
            await self.cluster.wait("a cut with the close", passed, 60, self.members)

    async def _request_withdraw(self, token: bytes, amount: int, to: bytes) -> None:
        hub = self.cluster.spec.chain(self.cluster.spec.hub)
        vault, rpc = hub.contract("Vault"), self.cluster.hub.rpc
        request = transaction("Vault", vault, "request_withdraw", 0, token, amount, to)
        await BatchSender(rpc, hub.id, self.trader.secret).send(request)

    async def _state(self) -> CertifiedState:
        """Return the first keeper's certified state, as `keeper trade account` reads it."""
        home_, tries = self.cluster.keepers[0].home, 5
        while True:
            try:
                return await trio.to_thread.run_sync(load_state, home_)
            except RemoteFault:  # a view may be ahead of the keeper's own chain endpoints
                tries -= 1
                if not tries:
                    raise
                await trio.sleep(1.0)

    async def _address(self) -> str:
        addresses: list[str] = []

        async def known() -> bool:
            try:
                addresses.append(
                    deposit_address(await self._state(), self.spec, self.trader.account).address
                )
            except ConfigError:
                return False
            return True

        await until("an address to pay in", known, 90)
        return addresses[0]

    async def _coins(self, account: bytes) -> tuple[VaultUtxo, ...]:
        table = (await self._state()).tables[self.spec.id]
        return decode_coins(table.get(self.vault, COINS_TOPIC, account) or b"")

    async def _add_keeper(self) -> None:
        """Start another keeper, as `keeper network join` does, for the next committee."""
        keeper = await add_keeper(cluster := self.cluster, "keeper-more")
        await keeper.start()
        cluster.keepers.append(keeper)

    async def _wait_for_key_rotation(self) -> None:
        """Wait until a later committee's key is installed and holds all coins."""

        async def moved() -> bool:
            table = (await self._state()).tables[self.spec.id]
            key_record = table.get(self.vault, VAULT_KEY_TOPIC) or bytes(64)  # the key, its epoch
            rows = table.records(self.vault, COINS_TOPIC)
            keys = {coin.committee for _, data in rows for coin in decode_coins(data)}
            return int.from_bytes(key_record[32:], "big") > 1 and keys == {key_record[:32]}

        await until("coins under the next key", moved, 300)

    async def _withdraw_share(self, divisor: int) -> int:
        """Withdraw 1/`divisor` of the trader's balance and return the amount once it is paid."""
        payee = await self.daemon.call("getnewaddress", "", "bech32")
        token = self.spec.tokens[0].address

        async def held() -> int:
            table = (await self._state()).tables[self.spec.id]
            return balance(self.spec, table, self.trader.account, token)

        before = await held()
        amount = before // divisor
        await self._request_withdraw(token, amount, locking_script(self.rules, payee)[2:])

        async def paid() -> bool:
            return await self.daemon.received(payee) >= amount

        await until(f"{amount} units paid out", paid, 300)  # the credit must expire first
        assert await self.daemon.received(payee) == amount, "more than was asked for"

        async def seen() -> bool:
            return await held() <= before - amount

        await until("the payout in an agreed view", seen, 60)
        return amount

    # The assertions after the run.

    async def _report(self, withdrawn: int) -> dict[str, Any]:
        state = await self._state()
        facts = await read_chains(self.cluster)
        facts[self.spec.id] = ChainFacts(self.spec, table=state.tables[self.spec.id])
        stores = [await read_store(keeper) for keeper in self.cluster.keepers]
        best = max(stores, key=lambda store: len(store.views))
        moved = await self._vault_movements(state)
        loss = sum(coin.value for coin in await self._coins(self.pool))
        report: dict[str, Any] = {
            "ok": False,
            "keepers": len(self.cluster.keepers),
            "daemons": len(self.cluster.litecoin_daemons),
            "committees": int.from_bytes(self._key(state)[32:], "big"),
            "liquidated": len(executions(facts[venue_chain(self.cluster).id])),
            "units": {
                "paid_in": moved.paid_in,
                "loss": loss,
                "withdrawn": withdrawn,
                "fees": moved.fees,
                "left": moved.left,
            },
            # Vault balances match their records, and profits and losses sum to zero.
            "conserved": conserved(self.cluster, facts, best),
        }
        checks = {
            "the coin balances add up": moved.paid_in == withdrawn + moved.fees + moved.left,
            "the daemons agree": moved.paid_out == withdrawn,
            "conserved over all ledgers": report["conserved"],
            "the position was liquidated": report["liquidated"] > 0,
            "the loss was paid in coins": loss > 0,
            "the committee changed": report["committees"] > 1,
        }
        report["failed"] = [name for name, holds in checks.items() if not holds]
        report["ok"] = not report["failed"]
        return report

    def _key(self, state: CertifiedState) -> bytes:
        return state.tables[self.spec.id].get(self.vault, VAULT_KEY_TOPIC) or bytes(64)

    async def _vault_movements(self, state: CertifiedState) -> VaultMovements:
        """Follow every coin of the vault through the second daemon's blocks."""
        daemon, table = self.cluster.litecoin_daemons[-1], state.tables[self.spec.id]
        epochs = [
            installed(
                self.cluster.spec.chain(self.cluster.spec.hub),
                state.tables[self.cluster.spec.hub],
                number,
            )
            for number in (1, 2, 3)
        ]
        keys = [epoch.group_key.to_bytes(32, "big") for epoch in epochs if epoch is not None]
        accounts = {account for (account,), _ in table.records(self.vault, COINS_TOPIC)}
        scripts = {
            vault_address(self.rules, key, account, owner).locking.hex()
            for key in keys
            for account in accounts
            for owner in (NO_EXIT_KEY, self.exit_key)
        }
        vault_outputs, paid_in, paid_out, fees = dict[tuple[str, int], int](), 0, 0, 0
        for height in range(self.start_height + 1, await daemon.call("getblockcount") + 1):
            block = await daemon.call("getblock", await daemon.call("getblockhash", height), 2)
            for mined in block["tx"][1:]:
                places = [(spent.get("txid", ""), spent.get("vout", 0)) for spent in mined["vin"]]
                spent = sum(vault_outputs.pop(place, 0) for place in places)
                to_vault = total = 0
                for output in mined["vout"]:
                    value = amount_of(output["value"])
                    total += value
                    if output["scriptPubKey"]["hex"] in scripts:
                        vault_outputs[mined["txid"], output["n"]] = value
                        to_vault += value
                if spent:
                    paid_out, fees = paid_out + total - to_vault, fees + spent - total
                else:
                    paid_in += to_vault
        return VaultMovements(paid_in, paid_out, fees, sum(vault_outputs.values()))
