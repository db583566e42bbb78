"""The records that became dead letters before their group started again.

A redrive appends a copy of a failed record to the input. A rebuild that handled both the record and that copy would
write its rows twice, whether the redrive came before the rebuild or after it. So the letter keeps standing for its
record, as in a refill: the rebuild skips the record, and handles only a copy.

The first worker finds these records in the dead-letter topic, and stores them in the database before any position.
Later workers and refills read them from there, so they all skip the same records.
"""

import zlib

from exactlog.eos.processing.records import Record

type EarlierLetters = dict[tuple[str, int, int], int]
"""The checksum of each record, by its topic, partition and offset."""


def checksum_of(record: Record) -> int:
    """Return the CRC-32 of the key and the value, which a letter shares with its record."""
    return zlib.crc32(record.value() or b"", zlib.crc32(record.key() or b""))


def has_letter(letters: EarlierLetters, record: Record) -> bool:
    """Compare the content too, because a recreated topic has other records at the same offsets."""
    checksum = letters.get((record.topic(), record.partition(), record.offset()))
    return checksum is not None and checksum == checksum_of(record)
