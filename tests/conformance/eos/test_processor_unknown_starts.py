"""A partition whose start is unknown is assigned at its end, so a record from there would skip the earlier ones."""

from threading import Event

import pytest

from exactlog.eos.processing.input.assignment import Assignment
from exactlog.eos.processing.positions.tracker import PositionTracker
from exactlog.eos.runtime.interruptions import DatabaseOutageError
from tests.conformance.eos import processors
from tests.conformance.eos.processors import ORDERS, copy, final_invoices
from tests.support.waiting import wait_until

broker = processors.broker
start = processors.start


def copy_all(orders, transaction):
    for order in orders:
        copy(order, transaction)


MODES = {
    "one topic": {},
    "merged": {"topics": ["orders", "failed"]},
    "concurrent": {"concurrency": 4},
    "lists": {"handle": None, "handle_batch": copy_all},
    "delayed": {"delays_s": {"orders": 0.01}},
}


@pytest.mark.parametrize("cause", ["leader", "database"])
@pytest.mark.parametrize("mode", MODES)
def test_record_that_arrives_before_the_start_is_known_skips_nothing(broker, start, monkeypatch, mode, cause):
    def find_starts(*arguments):
        if is_available.is_set():
            return real_start(*arguments)
        if cause == "database":
            raise DatabaseOutageError("database is locked")
        return {}

    def note_pause(assignment, partition):
        pause(assignment, partition)
        if partition.key == ("orders", 0):
            kept.append(len(partition.unhandled) + len(partition.waiting))

    def produce_until_polled():
        live.append(b"live %d" % len(live))
        broker.produce("orders", live[-1])
        return kept

    is_available, real_start, pause, kept, live = Event(), PositionTracker.start, Assignment.pause, [], []
    monkeypatch.setattr(PositionTracker, "start", find_starts)
    monkeypatch.setattr(Assignment, "pause", note_pause)
    start(**MODES[mode])
    wait_until(produce_until_polled)
    assert kept[0] == 0
    is_available.set()

    assert final_invoices(broker) == ORDERS + live
