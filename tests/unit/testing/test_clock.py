import pytest

from exactlog.testing import MovableClock


class StandingClock:
    def now_ms(self):
        return 1_000

    def monotonic_ms(self):
        return 5


def test_clock_shows_real_time_until_it_is_advanced():
    clock = MovableClock(StandingClock())

    assert (clock.now_ms(), clock.monotonic_ms()) == (1_000, 5)


def test_advance_moves_wall_and_monotonic_time():
    clock = MovableClock(StandingClock())

    clock.advance_ms(60_000)
    clock.advance_ms(1)

    assert (clock.now_ms(), clock.monotonic_ms()) == (61_001, 60_006)


def test_due_work_runs_before_and_after_a_move():
    seen = []
    clock = MovableClock(StandingClock(), look=lambda: seen.append(clock.monotonic_ms()))

    clock.advance_ms(60_000)

    assert seen == [5, 60_005]


def test_negative_duration_is_rejected():
    with pytest.raises(ValueError, match="-1"):
        MovableClock(StandingClock()).advance_ms(-1)
