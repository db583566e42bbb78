"""Lets an object give up, in a forked child, the state that belongs to the parent process.

The package's docstring lists that state.
"""

import os
import sys
from collections.abc import Callable
from types import MethodType
from typing import Final, cast
from weakref import WeakKeyDictionary

_methods: Final[WeakKeyDictionary[object, Callable[..., object]]] = WeakKeyDictionary()


def call_in_each_child(method: Callable[[], None]) -> None:
    """Call a bound method directly after each fork, in the child, for as long as its object exists.

    An object can have one such method. It must not wait or take a lock, because the other threads no longer exist.
    """
    bound = cast("MethodType", method)
    _methods[bound.__self__] = bound.__func__


def is_importing_main() -> bool:
    """Return whether multiprocessing is importing the main file, to prepare a child or a pool's server.

    A worker that a file without a `__main__` guard started there would take partitions, and the import would never end.
    """
    module = sys.modules.get("multiprocessing.process")
    return module is not None and getattr(module.current_process(), "_inheriting", False)


def _call_all() -> None:
    for owner, method in list(_methods.items()):
        method(owner)


os.register_at_fork(after_in_child=_call_all)
