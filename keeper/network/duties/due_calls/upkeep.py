"""List the maintenance calls of the network's contracts, from final blocks.

Committee.activate   the agreed key's timelock has ended everywhere, or a chain has installed a key
Vault.finish         a decided payment has waited in the vault's queue
Vault.move           a vault is being replaced
Perps.distribute     the pot of auction prices is worth splitting
Bonds.sweep          slashed bonds wait for the insurance fund

Calls that concern less than their gas is worth are left out. An attacker could otherwise make
members pay for a thousand accounts of one cent.
"""

from collections.abc import Callable, Iterator, Mapping

from keeper.chain.index.accounts import IndexedBlock
from keeper.chain.index.table import Table
from keeper.common.timing.round_robin import TURN_S
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.records import perps, vault
from keeper.contracts.records.committee import installed, pending
from keeper.contracts.records.positions import pot_account
from keeper.network.duties.due_calls.call import (
    Check,
    DueCall,
    first_for,
    token_value_uusd,
    worth_gas_uusd,
)
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.veto import legitimate_leaves
from keeper.snapshot.committee.rotation import Rotation, rotation_in
from keeper.snapshot.types import EpochSetting, Snapshot

MOVE_DELAY_S = 7 * TURN_S
"""The wait of a balance with a pending payment, enough for a sealed decision to arrive. Then the
balance moves, and the payment is decided again."""
TRANSACTIONS_PER_SPLIT = 5
"""A split costs its own call, and then one vault transfer for each of its four receivers."""


def upkeep_calls(
    setting: EpochSetting,
    snapshot: Snapshot,
    spec: ChainSpec,
    blocks: Mapping[ChainId, IndexedBlock | None],
    has_record: Callable[[int, int], bool] = lambda _epoch, _key: False,
) -> Iterator[DueCall]:
    """Yield a chain's calls that need no pass over positions. `blocks` are the last final ones.

    `has_record` returns whether this member has the ceremony's record of an epoch's key.
    """
    network, parameters, block = setting.network, snapshot.parameters(setting), blocks.get(spec.id)
    if block is None:
        return
    table, now = block.table, network.clock(block.number, block.timestamp)
    rotation, committee = rotation_in(snapshot.state.rules), spec.contract("Committee")
    if rotation and committee:
        epoch = rotation.epoch + 1
        change = None if installed(spec, table, epoch) else pending(spec, table, epoch)
        if (
            change
            and now >= change.ready_at
            and may_begin(network, blocks, epoch, change.group_key)
            and (members := _members_of(change.group_key, rotation, network, blocks, has_record))
        ):
            yield DueCall(spec.id, committee, "activate", (members,), change.ready_at, spec.id)
    # A queued payment that consensus did not decide was signed with a stolen key.
    legitimate = legitimate_leaves(snapshot.state.rules)
    for one in vault.vaults(spec, table):
        for leaf in vault.finishable_leaves(table, one.vault, now):
            if leaf in legitimate:
                yield DueCall(spec.id, one.vault, "finish", (leaf,), first=first_for(leaf))
    for one in vault.migrating_vaults(spec, table, now):
        yield from _moves(snapshot, one, table, worth_gas_uusd(parameters, spec.id))
    if venue := spec.contract("Perps"):
        pot = perps.realised_of(spec, table, pot_account(network, venue))
        least = min_pot(parameters)
        if pot >= least:
            yield DueCall(spec.id, venue, "distribute", first=pot, check=Check(range(least)))
    if bonds := spec.contract("Bonds"):
        least_wei = worth_gas_uusd(parameters, spec.id) * parameters.competition.bond_per_unit
        slashed = Check(range(least_wei), encode_call("Bonds", "insurance"))
        yield DueCall(spec.id, bonds, "sweep", first=setting.epoch, check=slashed)


def _members_of(
    key: int,
    rotation: Rotation,
    network: NetworkSpec,
    blocks: Mapping[ChainId, IndexedBlock | None],
    has_record: Callable[[int, int], bool],
) -> tuple[bytes, ...]:
    """Return the members of the agreed key, or of an installed one with a record; else none.

    Without the record, the activation would end the old key's work before that key expires.
    """
    if key == rotation.group_key:
        return tuple(member.address for member in rotation.selected)
    for chain, block in blocks.items():
        if block and (done := installed(network.chain(chain), block.table, rotation.epoch + 1)):
            return done.members if has_record(done.number, key) else ()
    return ()


def min_pot(parameters: Parameters) -> int:
    """Return the smallest pot that is split, µUSD. Its transfers may be on any chain."""
    chains = parameters.margin.chain_of
    return TRANSACTIONS_PER_SPLIT * max(worth_gas_uusd(parameters, chain) for chain in chains)


def may_begin(
    network: NetworkSpec,
    newest_blocks: Mapping[ChainId, IndexedBlock | None],
    epoch: int,
    group_key: int,
) -> bool:
    """Return whether the change to a key is ready on every chain, or is already installed on one.

    The old key expires on a chain soon after the change, and the new key works only once all chains
    have changed, so a halted chain could otherwise block the others.

    Args:
        network: the contents of network.json.
        newest_blocks: the latest finalized block of each chain.
        epoch: the next epoch.
        group_key: its key. After a return to an older state, a chain may have another one.
    """
    ready = []
    for spec in network.chains:
        if spec.ledger:  # a Bitcoin-family chain, which has no contracts
            continue
        newest = newest_blocks.get(spec.id)
        if newest is None:
            ready.append(False)
            continue
        if (done := installed(spec, newest.table, epoch)) is not None:
            return done.group_key == group_key
        change = pending(spec, newest.table, epoch)
        # `clock` selects the block's number or timestamp, whichever the contracts count time in.
        now = network.clock(newest.number, newest.timestamp)
        ready.append(
            change is not None and change.group_key == group_key and now >= change.ready_at
        )
    return all(ready)


def _moves(snapshot: Snapshot, spec: ChainSpec, table: Table, least: int) -> Iterator[DueCall]:
    """Yield the balances to move out of a replaced vault."""
    paying = {
        decision.fields[0]
        for decision in snapshot.state.outstanding
        if decision.contract == spec.vault and decision.kind in ("Release", "Transfer")
    }
    requested = {(one.account, one.token) for one in vault.withdraw_requests(spec, table)}
    for account, token, amount in vault.balances(spec, table):
        if token_value_uusd(snapshot, spec, token, amount) >= least:
            waits = account in paying or (account, token) in requested
            yield DueCall(
                spec.id,
                spec.vault,
                "move",
                (account, token),
                first=first_for(account),
                delay_s=MOVE_DELAY_S * waits,
            )
