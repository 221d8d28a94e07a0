"""A stand-in for the configuration of a supervised keeper."""

from pathlib import Path

from keeper.settings.sections import Http, NodeSection, Notify


class Settings:
    """The parts of a configuration that `supervise` reads."""

    def __init__(self, home: Path, port: int) -> None:
        self.home, self.store_file, self.notify = home, home / "keeper.db", Notify()
        self.http, self.node = Http(host="127.0.0.1", port=port), NodeSection(mode="shadow")
