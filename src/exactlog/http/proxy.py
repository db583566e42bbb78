"""Serves HTTP below a path prefix, as a reverse proxy requires.

A proxy either passes the whole path on, and `http.path.prefix` names the prefix, or removes the prefix and sends it as
`X-Forwarded-Prefix`. The header needs no trust, because it changes only the links in the response to its own request.
"""

from collections.abc import Mapping
from typing import Final

from starlette.types import Scope

from exactlog.core.config.http_addresses import PREFIX_HINT, parse_path_prefix
from exactlog.http.problems import invalid

_PROXY_HEADERS: Final = (b"x-forwarded-for", b"x-forwarded-host", b"x-forwarded-prefix", b"x-real-ip", b"forwarded")


def apply_prefix(scope: Scope, headers: Mapping[bytes, bytes], configured: str) -> None:
    """Remove the configured prefix from the scope's paths, and set `root_path` to the prefix for links."""
    scope["root_path"] = configured
    if configured and (scope["path"] + "/").startswith(configured + "/"):
        scope["path"] = scope["path"].removeprefix(configured) or "/"
        scope["raw_path"] = scope["raw_path"].removeprefix(configured.encode()) or b"/"
    if forwarded := headers.get(b"x-forwarded-prefix"):
        prefix = parse_path_prefix(forwarded.decode("latin-1"))
        if prefix is None:
            raise invalid("the header X-Forwarded-Prefix is not a valid path prefix", f"{PREFIX_HINT}.")
        scope["root_path"] = prefix


def is_proxied(headers: Mapping[bytes, bytes]) -> bool:
    """Return whether the request has a header that proxies add."""
    return not headers.keys().isdisjoint(_PROXY_HEADERS)
