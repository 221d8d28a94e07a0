"""Declare the JSON objects of the HTTP API as structs.

docs/reference/http-api.md is generated from the subclasses of `ApiObject`: from their docstrings,
their fields and the comment after each field. `rename` maps a field to its released key.
"""

from typing import Any, Self

import msgspec


class Json[Object](dict[str, Any]):
    """An `ApiObject` by its released keys. The type argument names its class."""


class ApiObject(msgspec.Struct):
    """One JSON object of the HTTP API."""

    def json(self) -> Json[Self]:
        """Return the fields by their released keys, without those that are `UNSET`."""
        pairs = zip(self.__struct_encode_fields__, msgspec.structs.astuple(self), strict=True)
        return Json(pair for pair in pairs if pair[1] is not msgspec.UNSET)
