"""Open the lending markets that `keeper.toml` names."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from keeper.chain.port import Chain
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.settings import config as settings
from keeper.settings.config import Config
from keeper.venues.loans.market import LendingMarket
from keeper.venues.loans.protocols import lending_protocol
from keeper.venues.settings import venues_of


class Markets:
    """Opens the lending market of a `[venues.NAME]` section: NAME, or NAME/0xID if it has many.

    Only sections with a guarded account are parsed, so a broken venue plug-in has no effect here.
    With `for_others`, the loans are served under terms that contracts check, so their health
    factors ignore pre-liquidations.
    """

    def __init__(
        self, config: Config, chains: Mapping[ChainId, Chain], *, for_others: bool = False
    ) -> None:
        self._config, self._chains = config, chains
        self._ignored = {"pre_liquidations"} if for_others else set()
        self._markets: dict[str, LendingMarket] = {}

    def get(self, name: str) -> LendingMarket:
        """Return a market.

        Raises:
            ValueError: `keeper.toml` has no such section that can be guarded.
        """
        if name not in self._markets:
            try:
                self._markets[name] = self._open(name)
            except ConfigError as error:
                raise ValueError(str(error)) from error
        return self._markets[name]

    def listed(self) -> dict[tuple[ChainId, bytes, bytes], str]:
        """Return the names of the markets for other people's loans, by chain, contract and id.

        Anyone can create a Morpho market with a false debt, so only those in `markets` are listed.

        Raises:
            ConfigError: a section of Aave v3 or Morpho Blue is invalid.
        """
        from keeper.venues.morpho_blue.section import MorphoSpec  # most guards never need it

        names, venues = {}, self._config.venues.items()
        rows = {name: row for name, row in venues if row.get("kind") in ("aave_v3", "morpho_blue")}
        for spec in venues_of(rows, str(self._config.home / "keeper.toml")):
            listed = spec.parsed.markets if isinstance(spec.parsed, MorphoSpec) else [bytes(32)]
            for market_id in listed:
                name = f"{spec.name}/0x{market_id.hex()}" if any(market_id) else spec.name
                with suppress(ValueError):  # its chain has no endpoint
                    names[spec.chain, self.get(name).contract, market_id] = name
        return names

    def _section(self, name: str) -> Mapping[str, Any]:
        """Return a section. `keeper guard add` may have written it after the keeper started."""
        section = self._config.venues.get(name) or settings.load(self._config.home).venues.get(name)
        if section is None:
            raise ValueError(f"keeper.toml has no [venues.{name}]")
        return section

    def _open(self, name: str) -> LendingMarket:
        section, _, market_id = name.partition("/")
        config_path = str(self._config.home / "keeper.toml")
        row = {key: one for key, one in self._section(section).items() if key not in self._ignored}
        (spec,) = venues_of({section: row}, config_path)
        if spec.chain not in self._chains:
            raise ValueError(f"the running keeper has no endpoint of chain {spec.chain}")
        protocol = lending_protocol(self._section(section)["kind"])
        if protocol is None:
            raise ValueError(f"[venues.{section}] is of a kind that cannot be guarded")
        market = bytes.fromhex(market_id.removeprefix("0x"))
        return protocol.open(spec.parsed, self._chains[spec.chain], market)
