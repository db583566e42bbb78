"""Verification of a partition's indexes."""

import struct

import pytest

from exactlog.core.log.index_format import encode_trailer
from exactlog.storage.verify.findings import Severity
from tests.support.audits import (
    CHECKPOINTS,
    SEGMENTS,
    audit,
    checkpoint_name,
    content_of,
    damage,
    flip,
    found,
    put,
    remove,
    written,
)


@pytest.fixture
def files():
    return written()


# --- indexes ---------------------------------------------------------------------------------------------------

INDEXES = [name.replace(".log", end) for name in SEGMENTS for end in (".index", ".timeindex")]


@pytest.mark.parametrize("name", INDEXES)
def test_corrupt_index_is_harmless(files, name):
    flip(files, name, 7)

    assert damage(files) == [("index-damaged", name)]
    assert {each.severity for each in audit(files).findings} == {Severity.HARMLESS}


@pytest.mark.parametrize("name", INDEXES)
def test_missing_index_rows_are_a_note(files, name):
    put(files, name, content_of(files, name)[:5])
    assert found(files) == [("index-incomplete", name)]

    remove(files, name)
    assert found(files) == [("index-incomplete", name)]


@pytest.mark.parametrize("name", INDEXES[:4])
def test_missing_trailer_is_a_note_and_a_wrong_one_is_damage(files, name):
    content = content_of(files, name)
    put(files, name, content[:-3])
    assert found(files) == [("index-incomplete", name)]

    put(files, name, content[:-16] + bytes(16))
    assert damage(files) == [("index-damaged", name)]


def test_row_that_matches_no_batch_is_damage_despite_a_valid_crc(files):
    rows = struct.pack(">II", 2, 149)
    put(files, INDEXES[0], rows + encode_trailer(rows, row_size=8))

    assert ("index-damaged", INDEXES[0]) in damage(files)


def test_row_past_the_segment_end_is_damage(files):
    content = content_of(files, INDEXES[4])
    put(files, INDEXES[4], content[:-8] + struct.pack(">II", 99, 9999))

    assert damage(files) == [("index-damaged", INDEXES[4])]


def test_index_rows_of_unscannable_bytes_are_not_reported(files):
    flip(files, SEGMENTS[0], 10)

    assert {kind for kind, _ in found(files)} == {"batch-damaged"}


def test_rows_not_covered_by_a_checkpoint_are_ignored(files):
    put(files, INDEXES[4], content_of(files, INDEXES[4]) + b"anything")
    remove(files, *map(checkpoint_name, CHECKPOINTS))
    put(files, INDEXES[0], b"anything")

    assert found(files) == []


def test_sealed_index_crc_is_checked_without_a_checkpoint(files):
    remove(files, *map(checkpoint_name, CHECKPOINTS))
    flip(files, INDEXES[0], 0)

    assert damage(files) == [("index-damaged", INDEXES[0])]
