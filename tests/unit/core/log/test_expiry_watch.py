"""When a client looks up a topic's retention, and when it warns."""

from exactlog.core.log.expired_writes import LOOKUP_INTERVAL_MS, RECENT_MS, ExpiryWatch

NOW_MS = 1_800_000_000_000
HOUR_MS = 3_600_000
ONE_HOUR = {"retention.ms": str(HOUR_MS)}


def needs_lookup(watch, age_ms, now_ms=NOW_MS):
    return watch.note_written("copy", [-1, now_ms - age_ms, now_ms], now_ms=now_ms)


def test_recent_record_needs_no_lookup():
    assert not needs_lookup(ExpiryWatch(), RECENT_MS)


def test_record_that_is_written_during_the_lookup_gets_the_only_warning():
    watch = ExpiryWatch()

    assert [needs_lookup(watch, age_ms) for age_ms in (HOUR_MS, HOUR_MS + 1, HOUR_MS)] == [True, False, False]
    assert watch.note_settings("copy", ONE_HOUR)
    assert not needs_lookup(watch, HOUR_MS + 1, NOW_MS + LOOKUP_INTERVAL_MS)


def test_known_retention_is_read_again_before_a_warning():
    watch = ExpiryWatch()
    needs_lookup(watch, HOUR_MS)

    assert watch.note_settings("copy", ONE_HOUR) is None
    assert [needs_lookup(watch, age_ms) for age_ms in (HOUR_MS, HOUR_MS + 1)] == [False, True]
    assert watch.note_settings("copy", {"retention.ms": "-1"}) is None


def test_failed_lookup_is_repeated_only_after_the_interval():
    watch = ExpiryWatch()
    needs_lookup(watch, HOUR_MS)

    assert watch.note_settings("copy", {}) is None
    assert not needs_lookup(watch, HOUR_MS, NOW_MS + LOOKUP_INTERVAL_MS - 1)
    assert needs_lookup(watch, HOUR_MS, NOW_MS + LOOKUP_INTERVAL_MS)
