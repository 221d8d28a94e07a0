"""Replace the clock, the chains' mining and the keepers' processes, and run the command."""

import tests.support.faults.virtual_time  # noqa: F401  # isort: skip

from unittest.mock import patch

from keeper.cli.main import main
from tests.support.scenarios.table import offer_scenarios
from tests.support.virtual_devnet.rig import virtual_keepers

if __name__ == "__main__":
    offer_scenarios()
    with (
        virtual_keepers(has_geth=True, has_operators=True) as virtual,
        patch("keeper.cli.devnet.lifetime.RunningTime", lambda: virtual),
    ):
        main()
