"""Run `keeper` with the tests' scenarios."""

from keeper.cli.main import main
from tests.support.scenarios.table import offer_scenarios

if __name__ == "__main__":
    offer_scenarios()
    main()
