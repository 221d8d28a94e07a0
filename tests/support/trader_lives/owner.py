"""The trader. Each command has a new `Client`, and uses only released interfaces."""

import json
from collections.abc import Callable
from csv import DictReader
from dataclasses import asdict, dataclass, field
from typing import Any

import msgspec
from coincurve import PrivateKey

from keeper.chain.bitcoin.encoding import locking_script
from keeper.chain.evm.codec import to_hex
from keeper.common.errors import FlowkeeperError
from keeper.common.hashing import keccak
from keeper.settings.keys import address_of
from keeper.trader import Client, TraderIntent
from keeper.trader.page.forms import AnyForm
from tests.support.bitcoin.daemon import NETWORK
from tests.support.trader_lives.world import World
from tests.support.virtual_devnet import commands
from tests.support.virtual_devnet.planned import write_private

BITCOIN_ADDRESS = "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080"
"""The owner's own, which is BIP 173's example."""


@dataclass
class Attempt:
    """A form that was confirmed. Without an `intent`, the client has refused it with `error`."""

    form: dict[str, str]
    intent: TraderIntent | None = None
    preview: dict[str, Any] | None = None
    error: str = ""
    notifications: list[str] = field(default_factory=list)

    @property
    def state(self) -> str:
        """The intent's state, or "refused"."""
        return self.intent.state if self.intent else "refused"

    @property
    def reason(self) -> str:
        """The text that the owner reads."""
        return self.error or (self.intent.detail if self.intent else "")

    @property
    def is_plain_success(self) -> bool:
        """Whether it is completed without a warning."""
        return self.state == "completed" and "NOT " not in self.reason

    def __str__(self) -> str:
        return f"{' '.join(self.form.values())}: {self.state} ({self.reason})"


class Owner:
    """An owner with gas on every chain. Its laptop sleeps until `wakes_at`, on trio's clock."""

    def __init__(self, world: World, name: str = "owner") -> None:
        self._world, self._key_file = world, f"{name}.key"
        key = keccak(name.encode())
        self.address = address_of(key)
        self.account = world.spec.account(self.address)
        self.wakes_at = 0.0
        self.progress: Callable[[str], None] = lambda _: None
        write_private(self._key_file, key.hex())
        for chain in world.chains.values():
            chain.set_balance(self.address, 10**19)

    async def use[T](self, work: Callable[[Client], T]) -> T:
        """Return the result of some calls to the Python client."""

        def command() -> T:
            return work(Client("net.json", self._key_file, progress=self.progress))

        return await commands.run(command, lambda: self.wakes_at)

    async def show(self) -> dict[str, Any]:
        """Return the JSON of the account."""
        return await self.use(lambda client: client.show().json())

    async def history(self) -> dict[str, Any]:
        """Return the JSON of the whole history."""
        return await self.use(lambda client: asdict(client.history(1_000)))

    async def press(
        self, form: str, confirmed: Callable[[], None] = lambda: None, /, **fields: object
    ) -> Attempt:
        """Fill in one of the page's forms, confirm it, and wait for the result."""
        attempt = Attempt({"form": form} | {key: str(value) for key, value in fields.items()})

        def plan(client: Client) -> TraderIntent:
            intent, preview = msgspec.convert(attempt.form, AnyForm).plan(client)
            attempt.preview = preview and asdict(preview)
            planned: TraderIntent = intent
            confirmed()
            return planned

        return await self.execute(attempt, plan)

    async def preview(self, form: str, /, **fields: object) -> Attempt:
        """Fill in one of the page's forms, and confirm nothing."""
        attempt = Attempt({"form": form} | {key: str(value) for key, value in fields.items()})

        def plan(client: Client) -> None:
            try:
                attempt.intent = msgspec.convert(attempt.form, AnyForm).plan(client)[0]
            except FlowkeeperError as error:
                attempt.error = str(error)

        await self.use(plan)
        return attempt

    async def csv(self) -> list[dict[str, str]]:
        """Return the rows of the history's file."""
        text = await self.use(lambda client: client.history(1_000).csv())
        return list(DictReader(text.splitlines()))

    async def execute(self, attempt: Attempt, plan: Callable[[Client], TraderIntent]) -> Attempt:
        """Plan and run an intent, and record its end in an attempt."""

        def notify(title: str, body: str) -> None:
            attempt.notifications.append(f"{title}: {body}")

        def work(client: Client) -> None:
            attempt.error = ""
            try:
                attempt.intent = plan(client)
                attempt.intent = client.execute(attempt.intent, notify=notify)
            except FlowkeeperError as error:
                attempt.error = str(error)

        await self.use(work)
        return attempt

    async def resume(self, attempt: Attempt) -> Attempt:
        """Continue an intent that has not ended."""
        assert attempt.intent is not None
        name = attempt.intent.id
        return await self.execute(attempt, lambda client: client.status(name))

    async def deposit_bitcoin(self, satoshis: int) -> None:
        """Register an exit key, wait for the deposit address, and pay to it."""
        public = PrivateKey(keccak(self.address)).public_key.format().hex()
        await self._bitcoin(f"register {public} --key {self._key_file} --network net.json")
        for _ in range(2):  # the hub finalizes the key, and then a Bitcoin block names it
            await self._world.skip()
        found = json.loads(await self._bitcoin(f"address {to_hex(self.address)} --json"))
        self._world.daemon.pay(locking_script(NETWORK, found["address"]), satoshis)

    async def withdraw_bitcoin(self, satoshis: int) -> None:
        """Request coins for the owner's own address."""
        wallet = f"--key {self._key_file} --network net.json"
        await self._bitcoin(f"ask {satoshis / 10**8:.8f} {BITCOIN_ADDRESS} {wallet}")

    async def _bitcoin(self, line: str) -> str:
        return await commands.keeper(f"trade bitcoin {line} --home {self._world.member.home}")
