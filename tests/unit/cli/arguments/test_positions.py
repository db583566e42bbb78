import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.cli.arguments.positions import (
    AsOfTime,
    AsOfVersion,
    AtOffset,
    AtTime,
    End,
    Start,
    parse_as_of,
    parse_position,
)
from exactlog.cli.errors import InvalidUsageError

NOW_MS = 1_700_000_000_000


@pytest.mark.parametrize(
    ("text", "position"),
    [
        ("start", Start()),
        ("earliest", Start()),
        ("beginning", Start()),
        ("end", End()),
        ("latest", End()),
        ("0", AtOffset(0)),
        (str(2**63 - 1), AtOffset(2**63 - 1)),
        ("@-1h", AtTime(NOW_MS - 3_600_000)),
        ("@-1d2h3m4s5ms", AtTime(NOW_MS - 93_784_005)),
        ("@-999999999d", AtTime(0)),
        ("@1732701600000", AtTime(1_732_701_600_000)),
        ("@2024-11-27T10:00:00Z", AtTime(1_732_701_600_000)),
        ("@2024-11-27T11:00:00.5+01:00", AtTime(1_732_701_600_500)),
        ("@2024-11-27T10:00:00", AtTime(1_732_701_600_000)),
        ("@1970-01-01", AtTime(0)),
        ("@1969-12-31", AtTime(0)),
        ("@1000", AtTime(1_000)),
        ("@2012010100000", AtTime(2_012_010_100_000)),
    ],
)
def test_position_parses_start_end_offset_and_time(text, position):
    assert parse_position(text, now_ms=NOW_MS) == position


@pytest.mark.parametrize(
    "text",
    [
        "",
        "-1",
        "1.5",
        "first",
        "@",
        "@-",
        "@-1",
        "@-1w",
        "@yesterday",
        "٣",
        str(2**63),
        "@" + "9" * 30,
        "@20271227",
        "@202712271000",
        "@1798332839",
        "@1798332839000000000",
    ],
)
def test_invalid_position_is_rejected_with_examples(text):
    with pytest.raises(InvalidUsageError) as caught:
        parse_position(text, now_ms=NOW_MS)

    assert repr(text) in str(caught.value)
    assert "@" in caught.value.hint


@given(st.text())
def test_arbitrary_text_parses_or_raises_a_usage_error(text):
    try:
        position = parse_position(text, now_ms=NOW_MS)
    except InvalidUsageError:
        return
    assert isinstance(position, Start | End | AtOffset | AtTime)


def test_as_of_parses_a_version_or_a_time():
    assert parse_as_of("17") == AsOfVersion(17)
    assert parse_as_of("@1732701600000") == AsOfTime(1_732_701_600_000)
    assert parse_as_of("2024-11-27T10:00:00Z") == AsOfTime(1_732_701_600_000)


@pytest.mark.parametrize("text", ["", "-1", "v1", "@1798332839", "2024-13-01"])
def test_invalid_as_of_is_rejected(text):
    with pytest.raises(InvalidUsageError):
        parse_as_of(text)
