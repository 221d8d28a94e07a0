"""Make text from files, endpoints, peers and plug-ins safe to print."""

import re

_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029\u202a-\u202e\u2066-\u2069\ud800-\udfff]")
"""Control characters, line separators, bidirectional overrides and lone surrogates."""


def printable(text: str) -> str:
    r"""Return the text on one line, with control characters written as escapes such as `\x1b`.

    Applying the function twice gives the same result as applying it once.
    """
    if text.isprintable():
        return text
    return _CONTROL.sub(lambda match: match[0].encode("unicode_escape").decode(), text)
