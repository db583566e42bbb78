"""Gives librdkafka the token in a `file:` URL, which it cannot read itself.

librdkafka logs in with the last token that its callback returned, and calls it again when 80% of the stated lifetime
has passed. The file can be rotated at any time, so the callback states a short lifetime instead of the token's own.
"""

import logging
from collections.abc import Mapping
from time import time
from typing import Any, Final

from exactlog.client.wire.token_source import read_token_file
from exactlog.core.model.errors import ExactlogError
from exactlog.core.security.client_properties import EXTENSIONS, TOKEN_URL
from exactlog.core.security.sasl import OAUTHBEARER
from exactlog.eos.errors import FatalError

_logger = logging.getLogger("exactlog.eos")

_LIFETIME_S: Final = 2.0


class TokenFile:
    """An `oauth_cb`. The clients of a processor share it."""

    def __init__(self, url: str, extensions: str) -> None:
        self._url = url
        pairs = [each.strip().partition("=") for each in extensions.split(",") if each.strip()]
        self._extensions = {key: value for key, _, value in pairs}
        self._token = ""
        self._has_warned = False

    def __call__(self, _config: str | None) -> tuple[str, float, str, dict[str, str]]:
        """Return the last good token if the file is unusable, because an exception would end the run."""
        try:
            self.load()
        except FatalError as error:
            if not self._has_warned:
                _logger.warning("The client keeps its previous token: %s", error)
            self._has_warned = True
        return self._token, time() + _LIFETIME_S, "", self._extensions

    def load(self) -> None:
        """Read the token. Raises `FatalError`."""
        try:
            self._token = read_token_file(self._url)
        except ExactlogError as error:
            raise FatalError(str(error), hint=error.hint or f"Check {TOKEN_URL}.") from error
        self._has_warned = False


def with_token_file(config: Mapping[str, Any]) -> Mapping[str, Any]:
    """Add the callback if the settings log in with a token file. The URL stays, because exactlog's client needs it."""
    url = str(config.get(TOKEN_URL, "")).strip()
    has_sasl = str(config.get("security.protocol", "")).upper().startswith("SASL")
    mechanism = config.get("sasl.mechanism", config.get("sasl.mechanisms"))
    if not url.startswith("file:") or not has_sasl or mechanism != OAUTHBEARER or "oauth_cb" in config:
        return config
    # With the method `oidc`, librdkafka would send a request to the URL.
    others = {key: value for key, value in config.items() if key != "sasl.oauthbearer.method"}
    return others | {"oauth_cb": TokenFile(url, str(config.get(EXTENSIONS, "")))}
