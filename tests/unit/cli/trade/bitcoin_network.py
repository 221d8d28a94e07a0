"""A network with a hub and a Bitcoin vault."""

from keeper.common.units import ChainId
from keeper.devnet.nodes.litecoind import ledger_spec
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.rules import RULE_SET

HUB = ChainSpec(ChainId(1), (("Vault", b"\x0f" * 20),))
SPEC = NetworkSpec(bytes(32), 0, 500, HUB.id, (HUB, ledger_spec()), rule_set=RULE_SET)
