"""Check that the two settings of early fills agree."""

from collections.abc import Collection

MISSING_LIMIT = (
    "the filling policy sets early_risk_ppm, but it sees no early orders, because"
    " filling.early_exposure_usd is 0"
)
SET_LIMIT = "set early_exposure_usd under [filling] in keeper.toml, and restart the keeper"


def lacks_limit(wants: Collection[str], limit: int) -> bool:
    """Return whether a loaded policy wants early orders, for which its node has no limit."""
    return "early_orders" in wants and not limit
