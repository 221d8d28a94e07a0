"""The TLS settings of the keeper's clients.

Every client verifies the certificate's chain, its dates and its host name. Python also demands
that certificates have each extension that RFC 5280 prescribes. An authority made with OpenSSL's
defaults lacks one, and curl and browsers accept it, so these clients do too.
"""

import importlib
import ssl
from typing import Any


def client_context(authority: str | None = None) -> ssl.SSLContext:
    """Return a context that trusts a PEM file of authorities, or without one the system's.

    Raises:
        OSError: the file cannot be loaded.
    """
    return accepting_private_authorities(ssl.create_default_context(cafile=authority))


def accepting_private_authorities(context: ssl.SSLContext) -> ssl.SSLContext:
    """Stop a context from demanding the extensions, and return it."""
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def accept_private_authorities_in_urllib3() -> None:
    """Do the same for the contexts that urllib3 makes for a library that takes none from us."""
    settings: Any = importlib.import_module("urllib3.util.ssl_")
    settings.VERIFY_X509_STRICT = 0
