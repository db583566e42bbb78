"""Runs code as a finalizer of the garbage collector."""

import gc
import threading

from tests.support.waiting import wait_until


class _Cycle:
    def __init__(self, finalize, finalized):
        self.finalize = finalize
        self.finalized = finalized
        self.itself = self

    def __del__(self):
        self.finalize()
        self.finalized.set()


def call_in_collection(finalize):
    finalized = threading.Event()
    _Cycle(finalize, finalized)
    collect_until(finalized.is_set)


def collect_until(condition):
    def holds_after_a_collection():
        gc.collect()  # does nothing while another thread collects
        return condition()

    wait_until(holds_after_a_collection)
