"""The syntax of an identity provider's URLs, in the settings of brokers and clients."""

import re
from typing import Final

PROVIDER_URL_HINT: Final = "Write it as https://HOST/PATH or file:///PATH, without a user or password"


def is_provider_url(url: str) -> bool:
    """Return whether keys or tokens can be read from a URL."""
    host = r"([\w.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?"
    return re.fullmatch(rf"https?://{host}([/?][!-~]*)?|file:(//)?/[^/].*", url) is not None
