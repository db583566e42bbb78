"""When the broker's clock follows a jump of the system clock."""

import pytest

from exactlog.storage.guarded_clock import GuardedClock, deletion_time_ms, is_in_doubt, time_left_ms
from tests.support.time_travel import START_MS
from tests.support.wrong_clock import DAY_MS, HOUR_MS, MINUTE_MS, YEAR_MS


class System:
    def __init__(self):
        self.elapsed_ms = 0
        self.error_ms = 0
        self.clock = GuardedClock(self, lambda: self.elapsed_ms)

    def now_ms(self):
        return START_MS + self.elapsed_ms + self.error_ms

    def errors_after(self, duration_ms):
        """Return the errors of the stored time and of the deletion time."""
        self.clock.now_ms()
        self.elapsed_ms += duration_ms
        true_ms = START_MS + self.elapsed_ms
        return self.clock.now_ms() - true_ms, deletion_time_ms(self.clock) - true_ms


@pytest.mark.parametrize("error_ms", [MINUTE_MS + 1, 60 * DAY_MS])
def test_pause_is_stored_immediately_and_deletes_after_an_hour(error_ms):
    system = System()
    system.error_ms = error_ms
    assert system.errors_after(0) == (error_ms, 0)
    assert system.errors_after(HOUR_MS - 1) == (error_ms, 0)
    assert system.errors_after(1) == (error_ms, error_ms)
    assert system.clock.step_count == 0


@pytest.mark.parametrize("error_ms", [60 * DAY_MS + MINUTE_MS, YEAR_MS])
def test_jump_far_ahead_is_stored_after_ten_minutes_and_deletes_after_an_hour(error_ms):
    system = System()
    system.error_ms = error_ms
    assert system.errors_after(10 * MINUTE_MS - 1) == (0, 0)
    assert system.errors_after(1) == (error_ms, 0)
    assert system.errors_after(50 * MINUTE_MS - 1) == (error_ms, 0)
    assert system.errors_after(1) == (error_ms, error_ms)
    assert not is_in_doubt(system.clock)


def test_jump_back_delays_deletion_immediately():
    system = System()
    system.error_ms = -DAY_MS
    assert system.errors_after(1) == (0, -DAY_MS)
    assert system.errors_after(10 * MINUTE_MS) == (-DAY_MS, -DAY_MS)


def test_small_steps_and_sleep_are_not_doubted():
    system = System()
    for error_ms in (MINUTE_MS, 2 * MINUTE_MS, MINUTE_MS):
        system.error_ms = error_ms
        assert system.errors_after(0) == (error_ms, error_ms)
    system.elapsed_ms += DAY_MS
    assert not is_in_doubt(system.clock)


def test_return_within_the_hour_is_followed_immediately_and_the_next_jump_waits_again():
    system = System()
    for _ in range(2):
        system.error_ms = YEAR_MS
        assert system.errors_after(9 * MINUTE_MS) == (0, 0)
        assert system.errors_after(40 * MINUTE_MS) == (YEAR_MS, 0)
        system.error_ms = 0
        assert system.errors_after(0) == (0, 0)


def test_session_lasts_for_the_lifetime_of_a_token_from_either_time():
    system = System()
    system.error_ms = YEAR_MS
    assert time_left_ms(system.clock, START_MS + HOUR_MS) == HOUR_MS
    assert time_left_ms(system.clock, START_MS + YEAR_MS + HOUR_MS) == HOUR_MS
    assert time_left_ms(system.clock, START_MS) == 0
