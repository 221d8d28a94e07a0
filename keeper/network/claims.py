"""Define a *claim*: something that a network's keeper owns outside its wallets."""

from dataclasses import dataclass
from enum import StrEnum

from keeper.common.units import ChainId
from keeper.network.margin_requests import MarginRequest
from keeper.node.wallet_token import WalletToken


class ClaimKind(StrEnum):
    """Where a claim is. The values appear in JSON."""

    MARGIN = "margin_account"
    POSITIONS = "open_positions"
    QUEUED = "queued_payment"
    BONUSES = "unpaid_bonuses"
    REWARDS = "unpaid_rewards"
    NEXT_PAYOUT = "next_payout"
    DELIVERIES = "unpaid_deliveries"
    REFUSED = "refused_payment"
    STANDBY = "unpaid_standby_fills"
    TRANSFER = "bridge_transfer"
    BOND = "bond"
    REPORTS = "report_rewards"
    WALLET = "wallet"


@dataclass(frozen=True, slots=True)
class KeeperClaim:
    """An amount of one of the keeper's accounts.

    Args:
        kind, account, chain, token, units: what it is, and the name of its owner.
        remedy: sentences on how it is collected.
        contract: the contract from which the keeper's own key can collect it, if any.
        request: a margin balance's open withdrawal.
    """

    kind: ClaimKind
    account: str
    chain: ChainId
    token: WalletToken
    units: int
    remedy: str
    contract: bytes = b""
    request: MarginRequest | None = None
