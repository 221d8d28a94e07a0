"""Released import path of `policies.data.sources.Opening`."""

from policies.data.sources import Opening

__all__ = ["Opening"]
