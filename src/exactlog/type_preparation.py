"""Builds msgspec's information about a type under a lock, before any thread decodes with it.

msgspec builds a table of a class's field types when it first decodes into that class. It attaches the table to the
class while the table is still empty, so that a recursive class can refer to itself. Filling the table runs Python code,
so the interpreter can switch threads. A second thread then takes the table for complete, follows a null pointer, and
the process dies with a segmentation fault.

Therefore every type that is passed to msgspec's `decode`, `Decoder` or `convert` goes through `prepared`:

    status = msgspec.json.decode(content, type=prepared(ClusterStatus))

All types share one lock, because two of them can contain the same class. A decoder that a module builds during its
import needs the lock too, because other threads run during an import.
"""

import os
import threading
from functools import lru_cache
from typing import Any, Final

import msgspec

_building: Final = threading.RLock()  # reentrant, because evaluating an annotation can run any code

# A child that was forked during a build would inherit a half-filled table, and a lock that no thread releases.
os.register_at_fork(before=_building.acquire, after_in_parent=_building.release, after_in_child=_building.release)


def prepared[Kind](kind: Kind) -> Kind:
    """Return a type once msgspec has complete tables for it and for every class within it.

    A failure is not cached, so a class with a forward reference works as soon as the name is defined.
    """
    built: Kind = _build(kind)
    return built


@lru_cache(maxsize=1_024)  # the tables stay on their classes, so an evicted type only takes the lock again
def _build(kind: Any) -> Any:  # noqa: ANN401  any annotation
    with _building:
        msgspec.json.Decoder(kind)  # MessagePack and `convert` use the same tables
    return kind
