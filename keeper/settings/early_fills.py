"""Check that the two settings of early fills agree."""

from collections.abc import Mapping

MISSING_LIMIT = (
    "the filling policy sets early_risk_ppm, but it sees no early orders, because"
    " filling.early_exposure_usd is 0"
)
SET_LIMIT = "set early_exposure_usd under [filling] in keeper.toml, and restart the keeper"


def lacks_limit(policy_settings: Mapping[str, object], limit: int) -> bool:
    """Return whether a filling policy offers early fills, for which its node has no limit."""
    return bool(policy_settings.get("early_risk_ppm")) and not limit
