"""The registry: one instrument per name and labels, and a snapshot under Prometheus names."""

import pytest

from exactlog.core.model import metrics
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.metrics import Registry


def test_counter_accumulates_and_appears_in_the_snapshot():
    registry = Registry()
    requests = registry.counter("requests_total", "Requests answered.")
    requests.inc()
    requests.inc(41)
    assert registry.snapshot() == {"requests_total": 42}


def test_same_name_and_labels_give_the_same_instrument():
    registry = Registry()
    registry.counter("closed_total", "Closed.", {"reason": "idle", "listener": "a"}).inc()
    registry.counter("closed_total", "Closed.", {"listener": "a", "reason": "idle"}).inc()
    registry.counter("closed_total", "Closed.", {"listener": "b", "reason": "idle"}).inc()
    assert registry.snapshot() == {
        'closed_total{listener="a",reason="idle"}': 2,
        'closed_total{listener="b",reason="idle"}': 1,
    }


def test_gauge_can_be_set_and_incremented():
    gauge = Registry().gauge("open", "Open now.")
    gauge.set(10)
    gauge.inc(5)
    assert gauge.value == 15


def test_gauge_reads_from_the_most_recently_registered_callback():
    registry = Registry()
    values = [1.0]
    registry.gauge("queue_length", "Waiting.", read=lambda: values[0])
    assert registry.snapshot() == {"queue_length": 1}
    values[0] = 7
    assert registry.snapshot() == {"queue_length": 7}
    registry.gauge("queue_length", "Waiting.", read=lambda: 0)
    assert registry.snapshot() == {"queue_length": 0}


def test_histogram_buckets_are_inclusive_and_cumulative():
    registry = Registry()
    latency = registry.histogram("latency_seconds", "Time taken.", [0.5, 1, 2.5], {"api": "Fetch"})
    for value in (0.5, 0.75, 2, 9):
        latency.observe(value)
    assert registry.snapshot() == {
        'latency_seconds_bucket{api="Fetch",le="0.5"}': 1,
        'latency_seconds_bucket{api="Fetch",le="1"}': 2,
        'latency_seconds_bucket{api="Fetch",le="2.5"}': 3,
        'latency_seconds_bucket{api="Fetch",le="+Inf"}': 4,
        'latency_seconds_sum{api="Fetch"}': 12.25,
        'latency_seconds_count{api="Fetch"}': 4,
    }


def test_label_values_are_escaped():
    registry = Registry()
    registry.counter("odd_total", "Odd.", {"what": 'a"b\\c\nd'}).inc()
    assert registry.snapshot() == {r'odd_total{what="a\"b\\c\nd"}': 1}


@pytest.mark.parametrize(
    ("ask", "message"),
    [
        (lambda r: r.gauge("a_total", "A."), "a_total is a counter, .* gauge"),
        (lambda r: r.counter("a b", "A."), "invalid metric"),
        (lambda r: r.counter("b_total", "B.", {"1st": "x"}), "invalid metric"),
        (lambda r: r.histogram("h", "H.", []), "not strictly ascending"),
        (lambda r: r.histogram("h", "H.", [1, 1]), "not strictly ascending"),
        (lambda r: r.histogram("used", "Used.", [1, 2, 3]), "has bounds \\[1, 2\\]"),
    ],
)
def test_invalid_registration_is_rejected(ask, message):
    registry = Registry()
    registry.counter("a_total", "A.")
    registry.histogram("used", "Used.", [1, 2])
    with pytest.raises(InvariantError, match=message):
        ask(registry)


def test_series_limit_rejects_new_labels_and_keeps_existing_series(monkeypatch):
    monkeypatch.setattr(metrics, "METRIC_SERIES_MAX", 2)
    registry = Registry()
    registry.counter("by_peer_total", "By peer.", {"peer": "a"})
    registry.counter("by_peer_total", "By peer.", {"peer": "b"})
    with pytest.raises(InvariantError, match="unbounded"):
        registry.counter("by_peer_total", "By peer.", {"peer": "c"})
    registry.counter("by_peer_total", "By peer.", {"peer": "a"}).inc()
    assert registry.snapshot()['by_peer_total{peer="a"}'] == 1


def test_histogram_counts_many_values_as_it_counts_each():
    values = [5, 0.5, 1, 11, 10, 1, 0, 99]
    each, together = metrics.Histogram([1, 2, 10]), metrics.Histogram([1, 2, 10])
    for value in values:
        each.observe(value)

    together.observe_all(values)
    together.observe_all([])

    assert (together.cumulative_counts(), together.sum) == (each.cumulative_counts(), each.sum) == ([4, 4, 6, 8], 127.5)
