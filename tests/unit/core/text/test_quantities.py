import pytest

from exactlog.cli.arguments import positions
from exactlog.core.model.errors import ExactlogError
from exactlog.http import times
from exactlog.pipeline.read.read_options import parse_read_options

INTERFACES = {
    "command": lambda text: positions.parse_time(text, now_ms=0),
    "http": lambda text: times.parse_time("since", text),
    "console": times.parse_typed_time,
    "spark": lambda text: parse_read_options({"path": "data", "timestampAsOf": text}).timestamp_as_of_ms,
}


@pytest.mark.parametrize("parse", INTERFACES.values(), ids=INTERFACES)
def test_every_interface_reads_the_same_times(parse):
    for text in ("1732701600000", "2024-11-27T10:00:00Z", "2024-11-27 11:00+01:00", "20241127T100000Z"):
        assert parse(text) == 1_732_701_600_000
    assert parse("0001-01-01T00:00:00Z") == 0
    for text in ("1732701600", "20241127", "20241127100000", "2024-11-27T11:00:00 01:00", "9" * 19, "yesterday"):
        with pytest.raises(ExactlogError):
            parse(text)
