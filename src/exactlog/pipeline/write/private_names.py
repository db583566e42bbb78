"""Lets the exactly-once functions continue on a PySpark that lacks one of the private names which they use.

Spark Connect has none of those names, so each use has an alternative.
"""

import logging
import re
from collections.abc import Callable
from functools import lru_cache
from typing import Final

_log = logging.getLogger("exactlog.pipeline")


_MISSING_IN_JAVA: Final = re.compile(r"^.* does not exist(?: in the JVM)?$|'JavaPackage' object is .*", re.MULTILINE)
"""Py4J's messages for a missing method, and for a missing class, which it takes for a package."""


def if_available[T](use: Callable[[], T], *, otherwise: str) -> T | None:
    """Return the result of `use`. If a Python or Java name is missing, warn once of the effect and return None."""
    from py4j.protocol import Py4JError, Py4JJavaError  # noqa: PLC0415  optional dependency

    try:
        return use()
    except AttributeError as error:
        reason = str(error)
    except (Py4JError, TypeError) as error:
        if isinstance(error, Py4JJavaError) or (missing := _MISSING_IN_JAVA.search(str(error))) is None:
            raise
        reason = missing[0]
    _warn_once(reason, otherwise)
    return None


@lru_cache(maxsize=16)
def _warn_once(reason: str, effect: str) -> None:
    _log.warning("this PySpark lacks a private name (%s), so the sink %s", reason, effect)
