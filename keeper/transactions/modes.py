"""The capabilities of each execution mode.

           accepts requests   simulates   signs and sends
    off             –             –              –
    shadow          ✓             –              –
    dry             ✓             ✓              –
    live            ✓             ✓              ✓

`capabilities_for` is the only function that interprets a mode, and the only one that creates a
signer. A keeper has one account per `SenderRole` (a kind of work, such as liquidating), so that a
stuck transaction delays only that role. In shadow mode, the guard's permitted rescues have a
live executor of their own (`Executor.for_permitted_rescues`).
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.transactions.request import Mode, SenderRole
from keeper.transactions.signing.signer import Sender, sender_of

Account = tuple[ChainId, SenderRole]
KeySource = Callable[[], bytes | Sender]
"""Returns a private key or a remote signer; called in live mode only."""


@dataclass(frozen=True, slots=True)
class Capabilities:
    """The capabilities of a mode. Without signers nothing can be sent."""

    accepts: bool = False
    simulates: bool = False
    signers: Mapping[Account, Sender] = field(default_factory=dict)

    @property
    def sends(self) -> bool:
        """Return whether transactions leave this keeper."""
        return bool(self.signers)


def capabilities_for(mode: Mode, keys: Mapping[Account, KeySource]) -> Capabilities:
    """Return the capabilities of a mode; signers exist in live mode only.

    Raises:
        ConfigError: two senders on a chain share an account.
    """
    match mode:
        case Mode.OFF:
            return Capabilities()
        case Mode.SHADOW:
            return Capabilities(accepts=True)
        case Mode.DRY:
            return Capabilities(accepts=True, simulates=True)
        case Mode.LIVE:
            signers = {account: sender_of(source()) for account, source in keys.items()}
            _check_owners(signers)
            return Capabilities(accepts=True, simulates=True, signers=signers)


def _check_owners(signers: Mapping[Account, Sender]) -> None:
    owners: dict[tuple[ChainId, bytes], SenderRole] = {}
    for (chain, role), signer in signers.items():
        other = owners.setdefault((chain, signer.address), role)
        if other is not role:
            raise ConfigError(
                f"roles {other.value} and {role.value} of chain {chain} share an account",
                remedy="give every sender role its own key, so that nonces do not collide",
            )
