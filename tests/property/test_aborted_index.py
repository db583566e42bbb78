"""The aborted transaction index of a growing segment: lookups stay correct as rows move from memory to the file."""

from collections import deque

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from exactlog.core.log.aborted_index_format import (
    ABORTED_INDEX_ROW_SIZE,
    AbortedTransaction,
    encode_aborted_transaction,
    find_aborted_in_range,
)
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.segments.aborted_index import AbortedIndex

SEGMENT = f"{0:020d}.log"


class AbortedIndexOfASegment(RuleBasedStateMachine):
    """Rows taken for a checkpoint are written later, in any order, or never. `rows` is the model of all rows."""

    @initialize()
    def begin(self):
        self.filesystem = MemoryFilesystem()
        self.filesystem.make_directories("/p")
        self.index = AbortedIndex(OpenFiles(self.filesystem, files_max=4), "/p", SEGMENT)
        self.rows = []
        self.begin_anew()

    def begin_anew(self):
        self.on_their_way = deque()
        self.arrived = self.read_from_file = 0

    @property
    def end(self):
        return self.rows[-1].last_offset + 2 if self.rows else 1

    @rule(count=st.integers(1, 200), begun_before=st.integers(0, 9), stable_behind=st.integers(0, 9))
    def abort(self, count, begun_before, stable_behind):
        for _ in range(count):
            marker, stable = self.end, self.rows[-1].last_stable_offset if self.rows else 0
            aborted = AbortedTransaction(
                producer_id=len(self.rows),
                first_offset=max(0, marker - begun_before),
                last_offset=marker,
                last_stable_offset=max(marker + 1 - stable_behind, stable),
            )
            self.rows.append(aborted)
            self.index.append(aborted)

    @rule()
    def take_for_a_checkpoint(self):
        self.on_their_way.append((self.index.take_new_rows(), len(self.rows)))
        self.read_from_file = self.arrived

    def write(self, taken):
        for rows in taken:
            rows.write(self.filesystem)

    @precondition(lambda self: self.on_their_way)
    @rule(overtakes=st.booleans())
    def checkpoint_write_completes(self, *, overtakes=False):
        taken, end = self.on_their_way.pop() if overtakes else self.on_their_way.popleft()
        self.write(taken)
        self.arrived = max(self.arrived, end)

    @precondition(lambda self: self.on_their_way)
    @rule()
    def checkpoint_write_fails(self):
        self.on_their_way.popleft()

    @rule(is_written=st.booleans())
    def rebuild_index(self, is_written):
        before = self.on_their_way
        self.index.replace(self.rows)
        self.begin_anew()
        if is_written:  # writes that were in flight arrive after the rebuild and must be ignored
            for taken, _ in before:
                self.write(taken)

    @rule()
    def seal(self):
        self.write(self.index.take_new_rows(is_last=True))
        self.take_for_a_checkpoint()
        while self.on_their_way:
            self.checkpoint_write_completes()
        self.index.drop_memory()
        self.read_from_file = len(self.rows)
        self.memory_holds_only_unwritten_rows()
        self.lookups_match_the_model()
        self.index_file_is_valid()
        self.begin()

    @invariant()
    def memory_holds_only_unwritten_rows(self):
        assert len(self.index) == len(self.rows)
        assert len(self.index._memory) == (len(self.rows) - self.read_from_file) * ABORTED_INDEX_ROW_SIZE

    @invariant()
    def lookups_match_the_model(self):
        encoded = [encode_aborted_transaction(row) for row in self.rows]
        edge = 2 * self.read_from_file  # between the last marker in the file and the first one in memory
        offsets = {0, 1, edge - 1, edge, edge + 1, self.end // 3, self.end - 2, self.end - 1, self.end + 9}
        for start in offsets:
            for end in offsets:
                expected = find_aborted_in_range(
                    encoded.__getitem__, row_count=len(encoded), start_offset=start, end_offset=end
                )
                assert self.index.find(start, end) == expected

    @invariant()
    def index_file_is_valid(self):
        assert self.index.is_good()


TestAbortedIndexOfASegment = AbortedIndexOfASegment.TestCase
TestAbortedIndexOfASegment.settings = settings(
    max_examples=3 * settings.default.max_examples // 5, stateful_step_count=20, deadline=None
)


def test_rows_whose_write_failed_are_written_with_the_next_rows():
    segment = AbortedIndexOfASegment()
    segment.begin()
    for is_written in (True, False, True, True):
        segment.abort(count=3, begun_before=1, stable_behind=0)
        segment.take_for_a_checkpoint()
        if is_written:
            segment.checkpoint_write_completes()
        else:
            segment.checkpoint_write_fails()

    segment.take_for_a_checkpoint()

    assert segment.read_from_file == 12
    segment.memory_holds_only_unwritten_rows()
    segment.lookups_match_the_model()
    segment.index_file_is_valid()
