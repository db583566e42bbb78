import time

import pytest

from exactlog.cli.arguments import positions
from exactlog.core.model.errors import ExactlogError
from exactlog.http import times
from exactlog.log import partition
from exactlog.pipeline.read.read_options import parse_read_options


def now_ms():
    return time.time_ns() // 10**6


INTERFACES = {
    "table": partition._parse_time,
    "command": lambda text: positions.parse_time(text, now_ms=now_ms()),
    "http": lambda text: times.parse_time("since", text, now_ms=now_ms()),
    "console": lambda text: times.parse_typed_time(text, now_ms=now_ms()),
    "spark": lambda text: parse_read_options({"path": "data", "timestampAsOf": text}).timestamp_as_of_ms,
}


@pytest.mark.parametrize("parse", INTERFACES.values(), ids=INTERFACES)
def test_every_interface_reads_the_same_times(parse):
    for text in ("1732701600000", "2024-11-27T10:00:00Z", "2024-11-27 11:00+01:00", "20241127T100000Z"):
        assert parse(text) == 1_732_701_600_000
    for text in ("2024-11-27 10:00", "@1732701600000", " 2024-11-27T10:00:00Z\n"):
        assert parse(text) == 1_732_701_600_000
    for text in ("-1h30m", "@-90m"):
        assert now_ms() <= parse(text) + 5_400_000 <= now_ms()
    assert parse("0001-01-01T00:00:00Z") == 0
    for text in ("1732701600", "20241127", "20241127100000", "2024-11-27T11:00:00 01:00", "9" * 19, "yesterday"):
        with pytest.raises(ExactlogError):
            parse(text)
