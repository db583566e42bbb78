import pytest

from exactlog.core.deltalog.checkpoint_policy import LastCheckpoint, decide_checkpoint, is_checkpoint_due

LAST = LastCheckpoint(written_ms=5_000, size_bytes=400)


def decided(version=20, *, last=LAST, now_ms=6_000, commit_bytes_since=400, min_interval_ms=1_000, interval=10) -> bool:
    return decide_checkpoint(
        version,
        interval=interval,
        min_interval_ms=min_interval_ms,
        last=last,
        commit_bytes_since=commit_bytes_since,
        now_ms=now_ms,
    )


def test_checkpoint_is_due_at_every_multiple_of_the_interval():
    assert [version for version in range(31) if is_checkpoint_due(version, interval=10)] == [0, 10, 20, 30]
    assert all(is_checkpoint_due(version, interval=1) for version in range(5))


def test_checkpoint_is_not_written_unless_due():
    assert not decided(21, min_interval_ms=0)
    assert not decided(21, last=None)


def test_first_due_checkpoint_is_written():
    assert decided(last=None, commit_bytes_since=0, now_ms=0)


@pytest.mark.parametrize(("now_ms", "is_written"), [(5_000, False), (5_999, False), (6_000, True), (4_000, False)])
def test_checkpoint_is_skipped_within_the_minimum_interval(now_ms, is_written):
    assert decided(now_ms=now_ms) is is_written


@pytest.mark.parametrize(("commit_bytes_since", "is_written"), [(0, False), (399, False), (400, True), (401, True)])
def test_checkpoint_is_skipped_until_commits_outweigh_the_last_checkpoint(commit_bytes_since, is_written):
    assert decided(commit_bytes_since=commit_bytes_since) is is_written


def test_zero_minimum_interval_writes_every_due_checkpoint():
    assert decided(min_interval_ms=0, now_ms=5_000, commit_bytes_since=0)


def test_checkpoint_that_a_wrong_clock_dated_in_the_future_does_not_prevent_the_next():
    assert decided(now_ms=-3_600_000)
