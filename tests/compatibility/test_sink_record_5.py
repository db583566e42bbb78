"""Version 5 of a sink's record has fingerprints of rows. `sink_record_5.json` must never be regenerated."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.write.batch_record import (
    INPUTS_MAX,
    OF_ROWS,
    BatchId,
    InputChangedError,
    check_input,
    next_record,
    parse_records,
)
from exactlog.pipeline.write.write_options import WriteOptions

STORED = tuple(json.loads(Path(__file__).with_name("sink_record_5.json").read_text()))
BY_OFFSETS = "0c9bde421a560f3d"
BY_ROWS = f"{OF_ROWS}5feceb66ffc86f38"


def micro_batch(number, fingerprint):
    return BatchId(number, "query", is_micro_batch=True, input=fingerprint)


def parsed(record):
    offset, metadata = record
    return parse_records({TopicPartition("t", 0): SimpleNamespace(offset=offset, metadata=metadata)})["t"]


def replay(fingerprint, *, is_trusted):
    options = WriteOptions(bootstrap="unused:1", topic="t", txn_app_id="app", trusts_replay=is_trusted)
    check_input(options, micro_batch(1, fingerprint), {"t": parsed(STORED)}, {"t"})


def test_switch_to_fingerprints_of_rows_writes_the_stored_record():
    first = next_record(micro_batch(0, BY_OFFSETS), None)

    assert next_record(micro_batch(1, BY_ROWS), parsed(first), is_consecutive=True) == STORED


def test_replay_is_accepted_with_equal_rows_or_if_trusted_across_a_switch():
    replay(BY_ROWS, is_trusted=False)
    replay(BY_OFFSETS, is_trusted=True)


@pytest.mark.parametrize(("fingerprint", "is_trusted"), [(BY_OFFSETS, False), (OF_ROWS + 16 * "0", True)])
def test_replay_is_rejected_with_other_rows_or_if_untrusted_across_a_switch(fingerprint, is_trusted):
    with pytest.raises(InputChangedError):
        replay(fingerprint, is_trusted=is_trusted)


def test_version_stays_5_until_the_last_fingerprint_of_rows_is_dropped():
    record, versions = STORED, []
    for number in range(2, 2 + INPUTS_MAX):
        record = next_record(micro_batch(number, BY_OFFSETS), parsed(record))
        versions.append(json.loads(record[1])["v"])

    assert versions == [5] * (INPUTS_MAX - 1) + [2]
