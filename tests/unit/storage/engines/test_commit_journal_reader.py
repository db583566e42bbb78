"""The reader distinguishes preallocated zeros from a torn write at the end of a commit journal file."""

import logging

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.deltalog.commit_journal_format import JOURNAL_DIRECTORY, JournaledRound, print_journal_name
from exactlog.storage.engines import commit_journal_reader as journal_reading
from exactlog.storage.engines.commit_journal import CommitJournal
from exactlog.storage.engines.commit_journal_reader import count_torn_bytes
from exactlog.storage.engines.commit_journal_replay import replay_commit_journal
from exactlog.storage.fs.filesystem import MemoryFilesystem
from tests.support.journal_rounds import end_of_rounds

ROOT = "/data"
PATH = f"{ROOT}/{JOURNAL_DIRECTORY}/{print_journal_name(1)}"


def written(rounds: int = 3) -> MemoryFilesystem:
    filesystem = MemoryFilesystem()
    filesystem.make_directories(f"{ROOT}/{JOURNAL_DIRECTORY}")
    journal = CommitJournal(filesystem, ROOT, number=1, sequence=1)
    for _ in range(rounds):
        journal.append(JournaledRound(()), [])
    return filesystem


@pytest.mark.parametrize("torn", [0, 1, 40, 5_000])
def test_torn_write_is_logged_but_preallocated_zeros_are_not(torn: int, caplog: pytest.LogCaptureFixture) -> None:
    filesystem = written()
    end = end_of_rounds(filesystem.read_file(PATH))
    assert filesystem.file_size(PATH) > end + torn
    filesystem.open(PATH).write_at((b"x" * torn,), end)

    with caplog.at_level(logging.WARNING):
        found = replay_commit_journal(filesystem, ROOT)

    assert found.next_sequence == 4
    assert len(caplog.messages) == (1 if torn else 0)
    assert all(PATH in message and f" {torn} " in message for message in caplog.messages)


@given(before=st.binary(max_size=40), torn=st.binary(max_size=40), zeros=st.integers(0, 60), window=st.integers(1, 20))
def test_torn_bytes_reach_up_to_the_last_one_that_is_not_zero(
    before: bytes, torn: bytes, zeros: int, window: int
) -> None:
    filesystem = MemoryFilesystem()
    file = filesystem.open("/file", create=True)
    file.write_at((before, torn, bytes(zeros)), 0)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(journal_reading, "WINDOW_BYTES", window)
        count = count_torn_bytes(file, len(before), file.size())

    assert count == len(torn.rstrip(b"\0"))
