import pytest

from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.durations import parse_duration_ms
from exactlog.core.model.time_units import format_duration


@pytest.mark.parametrize(
    ("text", "duration_ms"),
    [("250ms", 250), ("90s", 90_000), ("1h30m", 5_400_000), ("2d1ms", 172_800_001), ("0s", 0), ("5min", 300_000)],
)
def test_duration_is_the_sum_of_its_parts(text, duration_ms):
    assert parse_duration_ms(text) == duration_ms


@pytest.mark.parametrize("text", ["", "5", "s", "-1s", "1 s", "1w", "9" * 16 + "s", "1s "])
def test_invalid_duration_is_rejected(text):
    with pytest.raises(InvalidUsageError):
        parse_duration_ms(text)


@pytest.mark.parametrize(
    ("duration_ms", "text"),
    [(0, "0ms"), (999, "999ms"), (1_000, "1s"), (843_999, "14m3s"), (3_600_000, "1h"), (90_061_000, "1d1h")],
)
def test_formatted_duration_has_the_two_largest_units(duration_ms, text):
    assert format_duration(duration_ms) == text
    assert duration_ms == 0 or format_duration(-duration_ms) == f"-{text}"
