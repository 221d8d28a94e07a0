"""A user who creates a keeper's home with `keeper init`, and the steps that all such users take."""

import json
import os
import tempfile
from pathlib import Path
from typing import Any

from tests.support.faults.chain import WorldChain
from tests.support.faults.defaults.user import Options, User
from tests.support.faults.world import World

AMPLE = "--max 500000"
"""A daily limit above all of a user's funds."""


class HomeUser(User):
    """Leaves the story's home unused. `accounts` are the addresses of the new one, by name."""

    def __init__(self, story: Any, world: World, level: int) -> None:
        super().__init__(story, world, level)
        self.accounts: dict[str, str] = {}
        self.local = {"init": f"--quick-keys --http-port {world.machine.http_port}"}
        self.story_settings = (world.machine.home / "keeper.toml").read_text()
        self.folder = Path(tempfile.mkdtemp(dir=world.machine.home.parent))
        self.move_to("home")

    def move_to(self, home: str) -> None:
        """Type the next commands on the machine with this home."""
        self.world.machine.home = self.folder / home
        os.environ["KEEPER_HOME"] = str(self.world.machine.home)

    def localize(self) -> None:
        """Point a new home at the world's services."""

    async def type(self, line: str, options: Options) -> str:
        """Also start the node for `run`, and write the output to a file after `>`."""
        if line == "run":
            await self.read_accounts()
            self.world.machine.load_keys()
            self.world.start(self.world.machine.run_nodes)
            return ""
        line, _, file = line.partition(" > $")
        output = await super().type(line, options)
        if line.startswith("init "):
            self.localize()
        if file:
            self.variables[file] = str(self.folder / file)
            (self.folder / file).write_text(output)
        return output

    async def read_accounts(self) -> Any:
        """Note the accounts of the present home, and return their balances."""
        rows = json.loads(await self.type("wallet balances --json", {}))
        self.accounts = {row["account"]: row["address"] for row in rows}
        return rows

    async def send_gas(self) -> None:
        """Send each account the gas that `wallet balances` advises."""
        for row in await self.read_accounts():
            if wei := row["gas_missing_wei"]:
                self.wallet.chains[row["chain"]].send(self.wallet.account, row["address"], wei=wei)

    async def account(self, name: str) -> str:
        """Return the address of one of the keeper's accounts."""
        await self.read_accounts()
        return self.accounts[name]

    def units(self, chain: WorldChain, token: str) -> int:
        """Return a token's balance in the user's wallet and the keeper's accounts."""
        holders = self.wallet.account, *self.accounts.values()
        return sum(chain.read(token, "balanceOf(address)", one)[0] for one in holders)

    def gas_wei(self) -> int:
        chains = self.world.chains
        return sum(chain.balance(one) for chain in chains for one in self.accounts.values())
