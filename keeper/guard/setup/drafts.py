"""Keep the orders of an owner's unfinished set-up in a file, the draft.

A repeated command with the same options therefore asks for the same orders, for which a Safe's
other owners may need days.
"""

import json
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

from keeper.common.storage.files import replace_file
from keeper.guard.orders.model import Order, SignedProtectOrder
from keeper.guard.orders.typed_data import dumps, loads
from keeper.guard.setup.context import GuardContext

DRAFT_S = 14 * 86_400
"""An older draft is planned again, because its amounts rest on old prices."""
PUBLISHED_KEY = "published "


def draft_file(guard: GuardContext, owner: bytes) -> Path:
    """Return where the orders of an owner's unfinished set-up are kept."""
    return guard.settings.home / f"orders-{owner.hex()}.json"


def forget_draft(path: Path, venues: Collection[str]) -> None:
    """Remove some venues' orders from a draft. A Safe may still be confirming the others."""
    draft = {k: one for k, one in read_draft(path).items() if k.partition("\n")[0] not in venues}
    pending = [order for key, order in draft.items() if not key.startswith(PUBLISHED_KEY)]
    if pending:
        write_draft(path, {key: order for key, order in draft.items() if order in pending})
    else:
        path.unlink(missing_ok=True)


def read_draft(path: Path) -> dict[str, Order]:
    """Return a draft's orders by their keys; none if it is missing or damaged."""
    with suppress(OSError, ValueError, AttributeError, TypeError):
        return {key: loads(text).order for key, text in json.loads(path.read_bytes()).items()}
    return {}


def write_draft(path: Path, draft: Mapping[str, Order]) -> None:
    """Replace a draft."""
    orders = {key: dumps(SignedProtectOrder(one)) for key, one in draft.items()}
    replace_file(path, json.dumps(orders).encode())
