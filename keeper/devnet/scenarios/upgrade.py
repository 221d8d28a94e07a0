"""Scenario: a network gets this release and new vaults, and no balance changes.

positions are open ─▶ the keepers upgrade one at a time, which closes no position
   one owner's loans, withdrawals and stop loss are in flight meanwhile
   a large withdrawal is queued, one request is refused
   new vaults ─▶ guards ─▶ votes ─▶ delay ─▶ keepers move every balance while one chain is halted
   total equity is the same in every view, and every account owns the same afterwards
then prices fall: liquidations, claims and withdrawals work from the new vaults

On the hub, the members and the deployer use the operator commands. On other chains they send the
same transactions directly.

A claim pays a liquidated account's loss out of that collateral.
"""

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import trio

from keeper.common.units import PPM, ChainId
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.contracts.records.vault import balances, queued_leaves
from keeper.devnet.batch_sender import BatchSender, block_time, broadcast
from keeper.devnet.cluster import Cluster, KeeperProcess, command, write_key
from keeper.devnet.feeds import Feeds, publishing_prices
from keeper.devnet.launch import Announce
from keeper.devnet.results import read_chains, read_store
from keeper.devnet.scenarios import liquidation
from keeper.devnet.scenarios.in_flight import InFlight
from keeper.devnet.scenarios.liquidation import MARKET, Options, until
from keeper.devnet.scenarios.release_change import change_release
from keeper.devnet.traders import USD, Trader, TraderActions, make_trader, make_traders
from keeper.network.deploy.contract_calls import bulk_view, transaction, view
from keeper.network.deploy.contracts import deploy_successor
from keeper.settings.network import ChainSpec
from keeper.settings.parameters import Parameters
from p2p.consensus.quorum import quorum

HOURLY_LIMIT = 300_000 * USD
"""A vault's hourly limit in this scenario. It covers some traders' losses."""
SAVINGS = 400_000 * USD
WITHDRAWAL_PPM = 900_000
"""The share of the savings to withdraw. It exceeds the hourly limit, so the old vault queues it."""
HALT_S = 5.0
"""How long one chain is halted while balances move on another."""
DEPLOYER = 5
"""The mnemonic account that deploys the new vaults. Any account can."""

Place = tuple[ChainId, bytes, bytes]
"""Chain, account, token."""


@dataclass(frozen=True, slots=True)
class OnchainHoldings:
    """Every account's holdings according to the contracts.

    Args:
        by_account: (chain, account, token) → in vaults, in their queues, and in the wallet.
        vaults: (chain, vault) → tokens there.
    """

    by_account: Mapping[Place, int]
    vaults: Mapping[tuple[ChainId, bytes], int]


def parameters(devnet: Parameters) -> Parameters:
    """Return the devnet's parameters with a governance delay that the scenario can wait for."""
    return replace(devnet, breakers=replace(devnet.breakers, step_delay_s=1))


async def run(cluster: Cluster, options: Options, announce: Announce) -> dict[str, Any]:
    """Play the scenario on a running cluster and return its report."""
    async with publishing_prices(cluster) as (feeds, _):
        return await _play(cluster, feeds, options, announce)


async def _play(
    cluster: Cluster, feeds: Feeds, options: Options, announce: Announce
) -> dict[str, Any]:
    await cluster.wait("a sealed view", liquidation.all_sealed, 60)
    price = feeds.prices[MARKET]
    traders = make_traders(cluster, options.seed, options.traders, price)
    saver = make_trader(cluster, len(traders), SAVINGS, 0, price)
    busy = make_trader(cluster, len(traders) + 1, 10_000 * USD, PPM, price)
    actions = TraderActions(cluster, [*traders, busy])
    all_traders = TraderActions(cluster, [*traders, busy, saver])
    await liquidation.take_positions(cluster, actions, all_traders, options, announce)
    await _settle(cluster)
    old = {spec.id: spec.vault for spec in cluster.contracts}
    before = await _read_holdings(cluster, [old], all_traders.traders)

    release = await _change_beside(InFlight(cluster, feeds, busy), announce)
    # That owner has changed its own balances, the pool's and those that fees go to.
    idle = {trader.account for trader in (*traders, saver)}
    since = await _read_holdings(cluster, [old], all_traders.traders)
    kept = {place: amount for place, amount in before.by_account.items() if place[1] in idle}
    before = replace(since, by_account={**since.by_account, **kept})
    announce("a large withdrawal is queued, and one that would leave too little margin is refused")
    await all_traders.request_withdrawals([saver], WITHDRAWAL_PPM)
    await all_traders.request_withdrawals(traders[:1], PPM)
    await until("a queued withdrawal", partial(_has_queued_decision, cluster), 60)
    await liquidation.wait_until_idle(cluster, "the withdrawal in a final view", 60)
    first = await _view(cluster)
    new = await _hand_over(cluster, announce)
    await until("the keepers' move of the balances", partial(_only_dust, cluster), 90)
    await _move_dust(cluster, announce)
    await until("empty old vaults", partial(_empty, cluster, old), 20)
    after = await _read_holdings(cluster, [old, new], all_traders.traders)
    last = await _view(cluster)
    announce("the old vaults are empty; the market falls")
    chains = [spec.with_vault(new.get(spec.id, b"")) for spec in cluster.spec.chains]
    later = replace(cluster, spec=replace(cluster.spec, chains=tuple(chains)))
    # During the fall no keeper is killed, and no trader closes a position voluntarily.
    actions, options = TraderActions(later, traders), replace(options, kill=False, close=False)
    report = await liquidation.fall_and_clear(later, actions, feeds, options, announce)
    stores = [await read_store(keeper) for keeper in cluster.keepers]
    equities = {
        view.header.totals.equity
        for store in stores
        for view in store.views
        if first <= view.header.view <= last
    }
    places = before.by_account.keys() | after.by_account.keys()
    changed = [
        place
        for place in places
        if before.by_account.get(place, 0) != after.by_account.get(place, 0)
    ]
    report |= {
        **release,
        "owned_alike": len(places) - len(changed),
        "owned_otherwise": len(changed),
        "left_in_old_vaults": sum(after.vaults[place] for place in old.items()),
        "views_while_moving": last - first,
        "equities_while_moving": len(equities),
    }
    report["failed"] += _failed(report)
    report["ok"] = not report["failed"]
    return report


async def _settle(cluster: Cluster) -> None:
    """Wait until nothing changes a balance, as the payout of the trading fees does."""
    await liquidation.wait_until_idle(cluster, "everything cleared", 60)
    await until("the payout of the members' fees", partial(_fees_paid, cluster), 90)
    await liquidation.wait_until_idle(cluster, "the payout in a final view", 60)


async def _change_beside(owner: InFlight, announce: Announce) -> dict[str, Any]:
    """Change the release while an owner lends and withdraws, and then let its stop fire."""
    await owner.prepare()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(owner.lend_and_withdraw, upgraded := trio.Event())
        release = await change_release(owner.cluster, announce, upgraded.set)
    release |= await owner.finish(announce)
    await _settle(owner.cluster)
    return release


def _failed(report: Mapping[str, Any]) -> list[str]:
    """Return the assertions about the changes of rules and vaults that do not hold."""
    checks = {
        "a split committee skipped at most one view a second": report.get("split_views_per_s", 0)
        <= 1,
        "the new rules closed no position": not report["positions_changed"],
        "every account's holdings are unchanged": report["owned_otherwise"]
        == 0
        < report["owned_alike"],
        "the old vaults are empty": report["left_in_old_vaults"] == 0,
        "each unit counted once in every view": report["equities_while_moving"] == 1,
    }
    return [name for name, holds in checks.items() if not holds]


async def _view(cluster: Cluster) -> int:
    """Return the newest view that is final everywhere."""
    seen = await cluster.wait("a final view", bool, 20)
    return min(int(value["final_view"]) for value in seen.values())


async def _has_queued_decision(cluster: Cluster) -> bool:
    """Return whether a payment above the hourly limit is queued in the hub's vault."""
    facts = (await read_chains(cluster))[cluster.spec.hub]
    # The table holds the chain's latest contract events.
    return bool(queued_leaves(facts.table, facts.spec.vault))


async def _fees_paid(cluster: Cluster) -> bool:
    """Return whether the members' pool holds too little for another payout."""
    # The pool is the account that collects the committee's share of the fees.
    pool = system_account(cluster.spec, SystemAccount.COMMITTEE)
    minimum = cluster.parameters.clearing.transfer_minimum
    return all(
        amount < minimum
        for facts in (await read_chains(cluster)).values()
        for account, _, amount in balances(facts.spec, facts.table)
        if account == pool
    )


async def _hand_over(cluster: Cluster, announce: Announce) -> dict[ChainId, bytes]:
    """Deploy new vaults and vote for them; return their addresses."""
    hub = cluster.spec.chain(cluster.spec.hub)
    voters = cluster.keepers[: quorum(len(cluster.keepers))]
    announce(f"new vaults are deployed; {len(voters)} members vote for them")
    key = cluster.folder / "deployer.key"
    write_key(key, cluster.hub.key(DEPLOYER))
    chain_option = ("--chain", str(hub.id))
    answer = await _keeper(voters[0], "vault", "new", *chain_option, "--key", str(key))
    new_vaults = {hub.id: bytes.fromhex(answer["vault"][2:])}
    await _guard(cluster, hub, new_vaults[hub.id], voters)
    hub_balance = (await _vault_balances(cluster, {hub.id: hub.vault}))[hub.id]
    async with trio.open_nursery() as nursery:
        for voter in voters:
            nursery.start_soon(_keeper, voter, "vault", "hand-over", answer["vault"], *chain_option)
        for spec in cluster.contracts:
            if spec.id != hub.id:
                new_vaults[spec.id] = await _migrate_other_chain(cluster, spec, voters)
    await until("balances that move", partial(_balance_fell, cluster, hub, hub_balance), 60)
    halted = cluster.chains[cluster.contracts[-1].id]
    announce(f"balances of the hub move, and chain {halted.chain} is halted")
    halted.is_paused = True
    await trio.sleep(HALT_S)
    halted.is_paused = False
    return new_vaults


async def _guard(
    cluster: Cluster, spec: ChainSpec, vault: bytes, voters: Sequence[KeeperProcess]
) -> None:
    """Put a new vault under the chain's breaker, by the members' votes or by an older governor."""
    wallet, breaker = cluster.wallets[spec.id], spec.contract("Breaker")
    change = await view(wallet.rpc, "Breaker", breaker, "guard_change", vault, True)
    vote = transaction("Breaker", breaker, "announce", change, gas=500_000)
    if cluster.spec.contracts_on(spec.id).pauses_expire:
        for keys in filter(None, (voter.keys for voter in voters)):
            await BatchSender(wallet.rpc, spec.id, keys.operator).send(vote)
    else:
        await wallet.send(vote)
    ready_s = await block_time(wallet.rpc) + cluster.parameters.breakers.step_delay_s

    async def is_ready() -> bool:
        return await block_time(wallet.rpc) >= ready_s

    await until("the end of the breaker's delay", is_ready, 30)
    await wallet.send(transaction("Breaker", breaker, "set_guard", vault, True))


async def _migrate_other_chain(
    cluster: Cluster, spec: ChainSpec, voters: Sequence[KeeperProcess]
) -> bytes:
    """Take the steps of `keeper network vault` on another chain, and return the new vault."""
    rpc = cluster.chains[spec.id].rpc
    wallet = BatchSender(rpc, spec.id, cluster.chains[spec.id].key(DEPLOYER))
    new_vault = await deploy_successor(wallet, spec, spec.vault)
    await _guard(cluster, spec, new_vault, voters)
    raws = []
    for voter in voters:
        assert voter.keys is not None
        vote = transaction("Vault", spec.vault, "hand_over", new_vault, gas=500_000)
        raws += await BatchSender(rpc, spec.id, voter.keys.operator).sign([vote])
    await broadcast(rpc, raws)
    return new_vault


async def _keeper(keeper: KeeperProcess, *arguments: str) -> dict[str, Any]:
    """Run a command of `keeper network` in a keeper's home and return its JSON output."""
    return dict(json.loads(await command(keeper.home, "network", *arguments, "--json")))


async def _vault_balances(cluster: Cluster, vaults: Mapping[ChainId, bytes]) -> dict[ChainId, int]:
    """Return each vault's balance of its chain's first token."""
    amounts = {}
    for chain, vault in vaults.items():
        token = cluster.spec.chain(chain).tokens[0].address
        rpc = cluster.chains[chain].rpc
        amounts[chain] = await view(rpc, "DevToken", token, "balanceOf", vault)
    return amounts


async def _only_dust(cluster: Cluster) -> bool:
    """Return whether the old vaults hold only balances that are not worth the keepers' gas."""
    minimum = cluster.parameters.clearing.transfer_minimum
    return all(
        not queued_leaves(facts.table, facts.spec.vault)
        and all(amount < minimum for *_, amount in balances(facts.spec, facts.table))
        for facts in (await read_chains(cluster)).values()
    )


async def _move_dust(cluster: Cluster, announce: Announce) -> None:
    """Move what keepers leave, such as members' fees, like `keeper network vault move`."""
    for chain, facts in (await read_chains(cluster)).items():
        calls = [
            transaction("Vault", facts.spec.vault, "move", account, token, gas=500_000)
            for account, token, amount in balances(facts.spec, facts.table)
            if amount
        ]
        if calls:
            announce(f"the deployer moves {len(calls)} balance(s) below one cent on chain {chain}")
            anvil = cluster.chains[chain]
            wallet = BatchSender(anvil.rpc, chain, anvil.key(DEPLOYER))
            await broadcast(anvil.rpc, await wallet.sign(calls))


async def _empty(cluster: Cluster, vaults: Mapping[ChainId, bytes]) -> bool:
    return not any((await _vault_balances(cluster, vaults)).values())


async def _balance_fell(cluster: Cluster, chain: ChainSpec, before: int) -> bool:
    return (await _vault_balances(cluster, {chain.id: chain.vault}))[chain.id] < before


async def _read_holdings(
    cluster: Cluster, generations: Sequence[Mapping[ChainId, bytes]], traders: Sequence[Trader]
) -> OnchainHoldings:
    """Read every account's holdings in the vaults, their queues and the owners' wallets."""
    holdings = Counter[Place]()
    vault_balances: dict[tuple[ChainId, bytes], int] = {}
    # A generation here is one vault per chain: the old ones or the new ones.
    for vaults in generations:
        for chain, amount in (await _vault_balances(cluster, vaults)).items():
            vault_balances[chain, vaults[chain]] = amount
        chains = [chain.with_vault(vaults.get(chain.id, b"")) for chain in cluster.spec.chains]
        with_vaults = replace(cluster, spec=replace(cluster.spec, chains=tuple(chains)))
        for chain, facts in (await read_chains(with_vaults)).items():
            for account, token, amount in balances(facts.spec, facts.table):
                holdings[chain, account, token] += amount
            for account, token, amount in queued_leaves(facts.table, facts.spec.vault).values():
                holdings[chain, account, token] += amount
    for spec in cluster.contracts:
        token = spec.tokens[0].address
        rpc, owners = cluster.chains[spec.id].rpc, [trader.owner for trader in traders]
        amounts = await bulk_view(rpc, "DevToken", token, "balanceOf", owners)
        for trader, amount in zip(traders, amounts, strict=True):
            holdings[spec.id, trader.account, token] += amount
    return OnchainHoldings(holdings, vault_balances)
