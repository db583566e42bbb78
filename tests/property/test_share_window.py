"""A share window agrees with a model that has one entry for each record."""

import random
from itertools import pairwise

import pytest

from exactlog.core.group.share.failures import FailurePolicy
from exactlog.core.group.share.runs import RecordLock
from exactlog.core.group.share.share_group_format import StoredWindow
from exactlog.core.group.share.window import AcknowledgedRange, AcknowledgeType, Demand, LogBatch, ShareWindow

LIMIT = 3


@pytest.mark.sample(15)
@pytest.mark.parametrize("seed", range(40))
def test_window_matches_a_model_of_single_records(seed, monkeypatch):  # noqa: C901  the model and its steps
    monkeypatch.setattr("exactlog.core.group.share.window.SEPARATE_FROM_RUNS", [0, 4, 8, 64, 4][seed % 5])
    rng = random.Random(seed)
    edges = [0, *sorted(rng.sample(range(1, 80), 25))]
    batches = [
        LogBatch(*ends, rng.random() < 0.8) for ends in pairwise(edges) if ends[1] == edges[-1] or rng.random() < 0.9
    ]
    counts = {offset: 0 for batch in batches if batch.is_deliverable for offset in range(batch.first, batch.end)}
    holders = {}
    window = ShareWindow(StoredWindow())
    policy = FailurePolicy(has_dead_letters=seed % 2 == 1, backoff_ms=seed % 3)
    delayed = set()
    failed = []
    lettered = []
    separate_runs = {}

    def end_attempt(offset, verdict=AcknowledgeType.RELEASE):
        del holders[offset]
        if verdict is AcknowledgeType.RELEASE and counts[offset] < LIMIT:
            delayed.update([offset] if policy.backoff_ms else [])
            return
        del counts[offset]
        if verdict in (AcknowledgeType.RELEASE, AcknowledgeType.REJECT):
            failed.append(offset)

    def end_waits():
        while window.new_delays:
            window.end_delay(window.new_delays.popitem()[1])
        delayed.clear()
        some = [each.offsets[0] for each in window.failed()]
        window.finish_failed(some)
        lettered.extend(some)

    def acquire(lock):
        demand = Demand(records_max=rng.randint(1, 9), in_flight_max=12, is_strict=rng.random() < 0.5, is_first=True)
        in_flight = len(holders) + (len(failed) - len(lettered) if policy.has_dead_letters else 0)
        start = window.next_available(demand)
        assert (start is None) == (in_flight >= 12)
        if start is None:
            return
        ranges = window.acquire(start, [each for each in batches if each.end > start], lock, demand)
        taken = {
            offset: each.delivery_count for each in ranges for offset in range(each.first_offset, each.last_offset + 1)
        }
        assert taken == {
            offset: counts[offset] + 1 for offset in sorted(counts.keys() - holders - delayed)[: len(taken)]
        }
        assert len(taken) <= min(demand.records_max, 12 - in_flight) or not demand.is_strict
        assert len(taken) == 1 or LIMIT not in taken.values()
        counts.update(taken)
        holders.update(dict.fromkeys(taken, lock))

    def acknowledge(lock):
        first = rng.choice(list(holders))
        offsets = range(first, first + rng.randint(1, 3))
        verdict = rng.choice(list(AcknowledgeType))
        is_held = all(offset in holders and holders[offset].member_id == lock.member_id for offset in offsets)
        assert window.acknowledge([AcknowledgedRange(first, offsets.stop, verdict)], lock) == is_held
        for offset in offsets if is_held else ():
            holders[offset] = lock
            if verdict is not AcknowledgeType.RENEW:
                end_attempt(offset, verdict)

    def reload():
        """Write the window's changes, and return the window that a restart would load."""
        nonlocal separate_runs
        if window.is_changed:
            _, changes = window.take_records(separate_runs, may_separate=rng.random() < 0.9)
            separate_runs = {first: run for first, run in (separate_runs | changes).items() if run is not None}
        loaded = ShareWindow(window.written)
        loaded.load_separate_runs(separate_runs)
        return loaded

    for _ in range(1_000):
        lock = RecordLock(None, rng.choice("ab"), LIMIT)
        choice = rng.random()
        window.policy = policy
        if rng.random() < 0.1:
            end_waits()
        if choice < 0.3 or not holders:
            acquire(lock)
        elif choice < 0.85:
            acknowledge(lock)
        elif choice < 0.97:
            expired = rng.choice(list(holders.values()))
            window.release({expired})
            for offset in [offset for offset, holder in holders.items() if holder is expired]:
                end_attempt(offset)
        else:
            window = reload()
            counts.update({offset: counts[offset] - 1 for offset in holders})
            holders.clear()
            delayed.clear()
        assert reload().stored() == window.stored()
        assert window.lag(0, edges[-1]) >= len(counts)
        assert window.locks() == set(holders.values())
    assert counts == separate_runs == {}
    stored = window.stored()
    assert (stored.start_offset, stored.runs, stored.rejected + stored.exhausted) == (edges[-1], (), len(failed))
    assert sorted(lettered) == (sorted(failed) if policy.has_dead_letters else [])
