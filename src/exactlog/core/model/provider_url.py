"""The syntax of an identity provider's URLs, in the settings of brokers and clients."""

import re
from typing import Final

PROVIDER_URL_HINT: Final = "Write it as https://HOST/PATH or file:///PATH, without a user or password"
PROXY_URL_HINT: Final = "Write it as http://HOST:PORT or http://USER:PASSWORD@HOST:PORT"

_HOST: Final = r"([\w.-]+|\[[0-9A-Fa-f:.]+\])"
_PORT: Final = r"(:[0-9]{1,5})"


def is_provider_url(url: str) -> bool:
    """Return whether keys or tokens can be read from a URL."""
    return re.fullmatch(rf"https?://{_HOST}{_PORT}?([/?][!-~]*)?|file:(//)?/[^/].*", url) is not None


def is_proxy_url(url: str) -> bool:
    """Return whether a URL names an HTTP proxy. Reserved characters in its login must be percent-encoded."""
    return re.fullmatch(rf"http://([\w.~%!$&'()*+,;=:-]+@)?{_HOST}{_PORT}/?", url, re.ASCII) is not None
