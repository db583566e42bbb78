"""Packs return their commits unchanged, and corruption loses only the versions that it touches."""

import json
import re
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.deltalog.commit_format import decode_commit
from exactlog.core.deltalog.compacted_format import Pack, encode_line
from exactlog.core.deltalog.log_path import CompactedName
from exactlog.core.model.errors import DamageError
from tests.unit.core.deltalog.histories import PAGES, history_of, page_blocks, seal

FIRST, LAST = 3, 12
HISTORY = history_of(versions=20)
NAME = CompactedName(first_version=FIRST, last_version=LAST)
LINES = HISTORY.documents[FIRST : LAST + 1]


def pack_of(content, name=NAME, *, reads=None):
    """Return a `Pack` that reads from these bytes."""

    def read_at(size, position):
        if reads is not None:
            reads.append((size, position))
        return content[position : position + size]

    return Pack(name, read_at, path_hint="_delta_log/p.compacted.json")


def readable(content):
    """Return the versions that can be read from these bytes, and check that each equals the original."""
    pack = pack_of(content)
    found = []
    for version in range(FIRST, LAST + 1):
        try:
            assert pack.read(version) == (HISTORY.commits[version], len(HISTORY.documents[version]))
        except DamageError:
            with pytest.raises(DamageError, match=rf"p.compacted.json.*version {version}\b"):
                pack.read(version)
        else:
            found.append(version)
    return found


# --- writing -----------------------------------------------------------------------------------------------------


def test_pack_line_is_byte_identical_to_the_commit_file():
    assert [encode_line(decoded.commit) for decoded in HISTORY.commits] == HISTORY.documents


def test_reformatted_commit_becomes_one_line_with_the_same_checksums():
    spaced = HISTORY.documents[4].replace(b",", b" ,\n  ")
    decoded = decode_commit(spaced, path_hint="x")

    assert encode_line(decoded.commit) == HISTORY.documents[4]
    assert decoded == HISTORY.commits[4]


def test_unknown_keys_are_preserved():
    document = seal(json.loads(HISTORY.documents[0]), unknown={"later": {"b": 1, "a": [2]}})

    line = encode_line(decode_commit(document, path_hint="x").commit)

    assert line == document
    assert line.count(b"\n") == 1


# --- reading -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("order", [range(FIRST, LAST + 1), reversed(range(FIRST, LAST + 1)), [7, 3, 12, 7]])
def test_every_version_of_a_pack_is_found(order):
    pack = pack_of(b"".join(LINES))

    assert pack.is_complete
    for version in order:
        assert pack.read(version) == (HISTORY.commits[version], len(HISTORY.documents[version]))


def test_read_fetches_only_the_requested_line():
    reads = []
    pack = pack_of(b"".join(LINES), reads=reads)
    reads.clear()

    pack.read(5)

    assert reads == [(len(HISTORY.documents[5]), len(b"".join(LINES[:2])))]


@pytest.mark.parametrize("size", [1, 7, 100, 10_000])
def test_lines_are_found_with_any_chunk_size(monkeypatch, size):
    monkeypatch.setattr("exactlog.core.deltalog.compacted_format._CHUNK_BYTES", size)

    assert readable(b"".join(LINES)) == list(range(FIRST, LAST + 1))


# --- corruption ---------------------------------------------------------------------------------------------------


@given(st.integers(0, len(b"".join(LINES)) - 1), st.integers(0, 7))
def test_flipped_bit_loses_only_the_versions_that_it_touches(position, bit):
    content = bytearray(b"".join(LINES))
    content[position] ^= 1 << bit
    line = b"".join(LINES)[:position].count(b"\n")

    lost = set(range(FIRST, LAST + 1)) - set(readable(bytes(content)))

    # A lost newline joins its line to the next one.
    is_line_end = b"".join(LINES)[position : position + 1] == b"\n"
    assert lost == {FIRST + line} | ({FIRST + line + 1} - {LAST + 1} if is_line_end else set())


@given(st.integers(0, len(b"".join(LINES))))
def test_truncated_pack_keeps_its_complete_lines(size):
    content = b"".join(LINES)[:size]

    assert readable(content) == list(range(FIRST, FIRST + content.count(b"\n")))


@given(st.data())
def test_lost_duplicated_or_reordered_lines_do_not_affect_the_others(data):
    lines = [
        data.draw(st.sampled_from([b"", b"{}\n", b"\n", *HISTORY.documents])) if data.draw(st.booleans()) else line
        for line in LINES
    ]
    lines = data.draw(st.permutations(lines))
    whole = [version for version in range(FIRST, LAST + 1) if HISTORY.documents[version] in lines]

    assert readable(b"".join(lines)) == whole


@given(st.binary(max_size=400))
def test_random_bytes_yield_no_versions(content):
    assert readable(content) == []


def test_trailing_bytes_mark_the_pack_incomplete_but_hide_no_version():
    content = b"".join(LINES) + b"garbage"

    assert readable(content) == list(range(FIRST, LAST + 1))
    assert not pack_of(content).is_complete


# --- the format page ----------------------------------------------------------------------------------------------


def test_format_page_example_is_a_valid_pack():
    (example,) = page_blocks("compacted_format.md", "jsonl")
    name = re.search(r"`(0{19}[0-9])\.(0{19}[0-9])\.compacted\.json`", (PAGES / "compacted_format.md").read_text())
    first, last = int(name[1]), int(name[2])

    pack = pack_of(example.encode(), CompactedName(first_version=first, last_version=last))

    assert pack.is_complete
    commits = [pack.read(version)[0] for version in range(first, last + 1)]
    for before, after in pairwise(commits):
        assert after.commit.prev_crc == before.chain_crc
    assert "".join(encode_line(found.commit).decode() for found in commits) == example
