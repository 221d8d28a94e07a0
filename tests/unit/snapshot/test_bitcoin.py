"""Bitcoin collateral counts up to the committee's bonds, and has a longer usual age."""

from types import SimpleNamespace

from keeper.chain.bitcoin.ledger import HELD_TOPIC
from keeper.chain.index.table import IndexedLog, initial_table
from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId, symbol
from keeper.contracts.records.bonds import BOND_TOPIC
from keeper.settings.network import ChainSpec
from keeper.snapshot.bitcoin import capped_by_bonds, min_payment, usual_age_s
from tests.support.bitcoin.model import CHAIN, COIN, VAULT

HUB = ChainId(1)
BONDS = b"\xb0" * 20
HUB_SPEC = ChainSpec(HUB, (("Bonds", BONDS),))
COIN_SPEC = ChainSpec(CHAIN, (("Vault", VAULT),), finality_depth=6, ledger="bitcoin")
MEMBERS = tuple(bytes([at]) * 20 for at in range(1, 5))
LTC = symbol("LTC")


def context(coins: int, bonded: int):
    """Return a context with `coins` at $100 each, and four members with a bond of `bonded` each."""
    bonds = [
        IndexedLog(
            BONDS,
            (BOND_TOPIC, member.rjust(32, b"\0")),
            b"".join(n.to_bytes(32, "big") for n in row),
        )
        for member in (*MEMBERS, b"\x99" * 20)  # a non-member's bond does not count
        for row in ((bonded, 0, 1),)
    ]
    specs = {HUB: HUB_SPEC, CHAIN: COIN_SPEC}
    return SimpleNamespace(
        network=SimpleNamespace(hub=HUB, chain=specs.__getitem__),
        tables={
            HUB: initial_table(folds=True).apply(bonds),
            CHAIN: initial_table(folds=True).apply(
                [IndexedLog(VAULT, (HELD_TOPIC,), coins.to_bytes(32, "big"))]
            ),
        },
        members=MEMBERS,
        prices={LTC: SimpleNamespace(price_e8=100 * 10**8)},
        parameters=SimpleNamespace(
            margin=SimpleNamespace(asset_of={LTC: SimpleNamespace(decimals=8)}),
            competition=SimpleNamespace(bond_per_unit=10),
        ),
    )


def test_coins_count_up_to_the_value_of_the_bonds() -> None:
    leg = Leg(CHAIN, VAULT, LTC, LegKind.COLLATERAL, 3 * COIN)
    stake = 250 * 10**6 * 10  # per member: 1,000 dollars in total
    for coins, counted in ((10, 3 * COIN), (20, 3 * COIN // 2), (0, 3 * COIN)):
        assert capped_by_bonds(context(coins * COIN, stake), leg).size == counted  # type: ignore[arg-type]
    elsewhere = Leg(HUB, BONDS, LTC, LegKind.COLLATERAL, 3 * COIN)
    assert capped_by_bonds(context(20 * COIN, stake), elsewhere) == elsewhere  # type: ignore[arg-type]


def test_only_a_bitcoin_chain_has_a_minimum_payment_and_a_usual_age() -> None:
    assert (min_payment(HUB_SPEC), usual_age_s(HUB_SPEC)) == (0, 0)
    assert min_payment(COIN_SPEC) == 100_000
    assert usual_age_s(COIN_SPEC) > 9_900  # 165 minutes: one wait for 6 blocks in a thousand
