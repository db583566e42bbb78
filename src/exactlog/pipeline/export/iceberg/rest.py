"""A client for REST catalogs whose requests time out. pyiceberg's would wait forever for a lost machine."""

from functools import partial
from typing import Any, Final

from pyiceberg.catalog.rest import RestCatalog

_TIMEOUT_S: Final = 60.0


class TimedRestCatalog(RestCatalog):
    """Fails a request when the catalog has been silent for a minute."""

    def _config_headers(self, session: Any) -> None:  # noqa: ANN401  a session of pyiceberg's HTTP library
        """Set the timeout too. This is the only call between the creation of a session and its login request."""
        super()._config_headers(session)
        session.request = partial(session.request, timeout=_TIMEOUT_S)
