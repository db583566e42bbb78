"""Version 6 of a sink's record has numbers of rows. `sink_record_6.json` must never be regenerated."""

import json
from pathlib import Path

import pytest

from exactlog.pipeline.write.batch_record import BatchId, InputChangedError, check_input, next_record
from exactlog.pipeline.write.write_options import WriteOptions
from tests.compatibility.test_sink_record_5 import parsed

STORED = tuple(json.loads(Path(__file__).with_name("sink_record_6.json").read_text()))
OF_RELEASE_1_1 = (20260106, '{"query":null,"v":4,"runs":[1,20260105]}')


def day(number, count):
    return BatchId(number, None, row_counts={"t": count})


def repeat(batch):
    check_input(WriteOptions(bootstrap="unused:1", txn_app_id="app"), batch, {"t": parsed(STORED)}, {"t"})


def test_next_day_after_a_record_of_release_1_1_writes_the_stored_record():
    assert next_record(day(20260106, 50), parsed(OF_RELEASE_1_1), topic="t") == STORED


def test_stored_record_compares_only_the_day_that_has_a_count():
    repeat(day(20260105, 99))
    repeat(day(20260106, 50))
    with pytest.raises(InputChangedError):
        repeat(day(20260106, 51))
