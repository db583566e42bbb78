"""Inputs that once made a parser raise an undocumented error or accept nonsense."""

import pytest
from crc32c import crc32c
from msgspec import Raw
from msgspec.structs import replace

from exactlog.core.cluster import link_format as link
from exactlog.core.cluster import replication_log_format as replication
from exactlog.core.deltalog import commit_journal_format as journal
from exactlog.core.model.errors import DamageError, DecodeError

PIECE = journal.JournaledBytes("segment", 0, 5, True)


def scan_journal(pieces, commits=(), *, directory="directory"):
    header = journal.FileHeader(1, 1, 0)
    described = journal.JournaledRound((journal.JournaledPartition(directory, "id", pieces, commits),))
    content = journal.encode_file_header(header) + b"".join(journal.encode_round(1, described, [b"bytes"], salt=0))
    return list(
        journal.scan_rounds(lambda size, start: memoryview(content)[start : start + size], len(content), header)
    )


@pytest.mark.parametrize(
    ("pieces", "commits"),
    [
        ((replace(PIECE, size=6),), ()),
        ((replace(PIECE, size=4),), ()),
        ((replace(PIECE, position=-1),), ()),
        ((replace(PIECE, size=6),), (journal.JournaledCommit(1, -1),)),
    ],
)
def test_commit_journal_record_whose_descriptor_contradicts_its_content_is_corrupt(pieces, commits):
    assert len(scan_journal((PIECE,))) == 1
    with pytest.raises(DamageError):
        scan_journal(pieces, commits)


def test_commit_journal_descriptor_with_invalid_utf8_is_corrupt():
    with pytest.raises(DamageError):
        scan_journal((PIECE,), directory=Raw(b"\xa1\xff"))


@pytest.mark.parametrize(
    "body",
    [b"\x82\xa4type\xa5hello\xa7history\xa1\xff", b"\x82\xa4type\xa4drop\xa1x" + b"\x91" * 100_000],
    ids=["invalid UTF-8", "deep nesting"],
)
def test_malformed_link_message_is_a_decode_error(body):
    with pytest.raises(DecodeError):
        link.decode_message(body, crc32c(body))


@pytest.mark.parametrize("rest", [b"\xa1\xff\xc0", b"\xa1a" + b"\x91" * 100_000], ids=["invalid UTF-8", "deep nesting"])
def test_malformed_change_is_a_decode_error(rest):
    with pytest.raises(DecodeError):
        replication.decode_changes(b"\x91\x93\xa6create" + rest)
