"""Forward to `keeper.common.endpoint_url`."""

from keeper.common.endpoint_url import shown

__all__ = ["shown"]
