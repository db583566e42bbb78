"""Keeps other local users away from credentials, and from records whose readers must log in."""

import logging
import stat
from pathlib import Path

_logger = logging.getLogger(__name__)


def deny_others(path: str) -> None:
    """Remove the access of users outside the owner and group. Some file systems cannot, so a failure is only logged."""
    target = Path(path)
    try:
        mode = stat.S_IMODE(target.stat().st_mode)
        if mode & stat.S_IRWXO:
            target.chmod(mode & ~stat.S_IRWXO)
    except OSError as error:
        _logger.warning("other local users may be able to read %s; run `chmod o-rwx` on it: %s", path, error.strerror)
