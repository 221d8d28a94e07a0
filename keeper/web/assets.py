"""Serve the dashboard's static files.

The content security policy forbids external resources, inline scripts and, through Trusted Types,
assignments to `innerHTML` and similar sinks.
"""

from functools import cache
from importlib import resources

from keeper.web.server import Response, Route

CONTENT_SECURITY_POLICY = (
    "content-security-policy",
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'",
)


def static_file_route(name: str, content_type: str) -> Route:
    """Return the route of a file in keeper/web/page."""

    @cache
    def body() -> bytes:
        return resources.files("keeper.web").joinpath("page", name).read_bytes()

    headers = (CONTENT_SECURITY_POLICY,) if content_type == "text/html" else ()
    return lambda _: Response(
        body(), content_type=f"{content_type}; charset=utf-8", headers=headers
    )
