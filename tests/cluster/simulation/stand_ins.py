"""Replaces modules and functions for one thread, because the brokers that tests share keep running in others."""

import threading
from types import ModuleType
from unittest.mock import patch


class _ThreadModule(threading.local):
    def __init__(self, choose):
        self._target = choose()  # a thread-local object is initialized once in each thread

    def __getattr__(self, name):
        value = vars(self)[name] = getattr(self._target, name)
        return value


def patch_in_this_thread(owner, name, stand_in):
    """Return a patch of a module or a callable, under which other threads still get the original."""
    original, own_thread = getattr(owner, name), threading.get_ident()

    def choose():
        return stand_in if threading.get_ident() == own_thread else original

    def call(*arguments, **options):
        return choose()(*arguments, **options)

    return patch.object(owner, name, _ThreadModule(choose) if isinstance(original, ModuleType) else call)
