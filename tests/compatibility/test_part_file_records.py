"""The stored contents of a part file keep their meaning. `part_file_records_1.json` must never be regenerated."""

import json
from io import BytesIO
from pathlib import Path

from exactlog.pipeline.load.file_records import decode_loads, namesake_group
from exactlog.pipeline.load.fingerprints import Fingerprints
from exactlog.pipeline.load.part_files import contents_group


def test_file_of_a_retried_job_finds_the_record_of_its_contents():
    stored = json.loads(Path(__file__).with_name("part_file_records_1.json").read_text())
    hashes = Fingerprints(BytesIO(b"1\n"), "other options")
    group_id = contents_group("fees", "/landing/part-00007-retried.jsonl", hashes)

    (loaded,) = decode_loads(stored[group_id], group_id=group_id)

    assert loaded.covers(hashes)


def test_moved_file_finds_the_record_of_its_name_and_contents():
    """`namesake_records_1.json` must never be regenerated either."""
    stored = json.loads(Path(__file__).with_name("namesake_records_1.json").read_text())
    hashes = Fingerprints(BytesIO(b"1\n"), "other options")
    group_id = namesake_group("fees", "/archive/fees.jsonl", hashes)

    (loaded,) = decode_loads(stored[group_id], group_id=group_id)

    assert (loaded.covers(hashes), loaded.address) == (True, "/landing/mon/fees.jsonl")
