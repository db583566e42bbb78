"""Reads the data of stalled partitions from a commit journal file, so that it can be carried over to a newer file.

A stalled partition is offline or cannot publish delta versions. Until it recovers, only the commit journal records what
it has committed. Its entries are copied unchanged to the current file before the old file is deleted. One stalled
partition therefore never prevents the cleanup for the others.
"""

from collections.abc import Iterator, Mapping

from msgspec import Struct

from exactlog.core.deltalog.commit_journal_format import (
    HEADER_BYTES,
    JOURNAL_DIRECTORY,
    JournaledPartition,
    JournaledRound,
    decode_file_header,
    print_journal_name,
)
from exactlog.storage.engines.commit_journal_reader import read_rounds
from exactlog.storage.fs.filesystem import Buffer, Filesystem

CARRYOVER_RECORD_BYTES = 1024 * 1024
"""The approximate size of one carried-over record. Each is synced, and delays the rounds queued after it."""


class Carryover(Struct, frozen=True):
    """One record to append to the current file.

    Attributes:
        round: the description of its partitions.
        content: their data and commit files.
        last_sequence: the sequence number of the last source round that was examined for this record.
    """

    round: JournaledRound
    content: list[Buffer]
    last_sequence: int


def read_carryover(filesystem: Filesystem, root: str, number: int, kept: Mapping[str, int]) -> Iterator[Carryover]:
    """Yield the entries of some partitions from an ended file, in order, merged into a few records.

    Args:
        kept: for each partition directory name, the last sequence number that is already carried over.

    Raises:
        OSError, DecodeError, DamageError: the file cannot be read.
    """
    file = filesystem.open(f"{root}/{JOURNAL_DIRECTORY}/{print_journal_name(number)}", read_only=True)
    header = decode_file_header(file.read_at(HEADER_BYTES, 0), number=number)
    partitions: list[JournaledPartition] = []
    content: list[Buffer] = []
    size = sequence = 0
    for found in read_rounds(file, file.size(), header):
        sequence = found.sequence
        for partition, part in found.parts():
            if sequence > kept.get(partition.directory, sequence):
                partitions.append(partition)
                content.append(bytes(part))
                size += len(part)
        if size >= CARRYOVER_RECORD_BYTES:
            yield Carryover(JournaledRound(tuple(partitions)), content, sequence)
            partitions, content, size = [], [], 0
    if partitions:
        yield Carryover(JournaledRound(tuple(partitions)), content, sequence)
