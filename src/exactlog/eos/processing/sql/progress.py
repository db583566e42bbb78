"""Keeps a processor's positions and unsent output in its database.

No transaction spans the database and the log, so a batch commits twice. The SQL transaction comes first, and stores the
handler's rows, the new position and the output. The log's transaction then sends that output with the group's offset:

    sent  <=  the group's offset  <=  position

The database has the rows of all records before `position`, and the output of those from `sent` on. After a crash
between the two commits, the next owner sends the stored output from the group's offset on, without calling the handler.
Output may therefore leave the database only after the log has committed it.

The group's coordinator cannot fence a write to the database. Suppose that worker A polls a record and freezes, worker B
takes the partition and commits the record, and A continues. A must not write the rows again. So every transaction holds
the group's lock alone, and first compares its partitions' stored progress with the values that this worker last saw.
A difference means that another worker has advanced, that a commit with an unknown outcome succeeded, or that the
database was restored. The worker then starts again from the stored state, before any handler runs.

The lock also makes several workers give the result of one, whatever their handlers read. A *turn* is one
transaction under that lock.
"""

import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from time import monotonic, sleep
from typing import Any, Final, cast

from exactlog.core.journal.errors import Retriable
from exactlog.core.log.positions import ReadPosition
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.batch import Handled, calls_in, last_records
from exactlog.eos.processing.group.clients import POLL_S
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.processor_format import (
    LetterTopic,
    Progress,
    decode_earlier_letters,
    decode_first_positions,
    decode_letter_topic,
    decode_progress,
    encode_letter_topic,
    encode_progress,
)
from exactlog.eos.processing.records import StoredRecord, position_after
from exactlog.eos.runtime.interruptions import DatabaseOutageError, PositionsChangedError
from exactlog.sql.database import Database
from exactlog.sql.errors import LockTimeoutError, SerializationError
from exactlog.sql.failures import translating_errors
from exactlog.sql.isolation import in_original_scope
from exactlog.sql.position_schemas import PositionSchemas
from exactlog.sql.state_table import TABLE, StateTable

_logger = logging.getLogger("exactlog.eos")


_PREFIX: Final = "processor:"  # a projection's name has no colon
_LETTERS_KEY: Final = "dead-letter-topic"  # a partition's key has a slash
_FIRST_POSITIONS_KEY: Final = "first-positions"
_EARLIER_LETTERS_KEY: Final = "earlier-letters"
_CLEAN_INTERVAL_S: Final = 1.0


class SqlProgress:
    """The progress of the partitions that a worker reads. `enter` calls a function that uses the connection.

    Attributes:
        letter_topic: the stored dead-letter topic as of the last `read_all`, if the database has one.
        first_positions: where the retries and letters of a rebuild of 2.1.0 begin, as of the last `read_all`.
    """

    def __init__(self, database: Database, job: ProcessorJob, enter: Callable[[Callable[[], Any]], Any]) -> None:
        self.label = database.label
        self.outage_count = 0
        self.letter_topic: LetterTopic | None = None
        self.first_positions: dict[PartitionKey, ReadPosition] = {}
        self._database = database
        self._job = job
        self._group = job.options.group
        self._name = _PREFIX + job.options.group
        self._table = StateTable(database, table=TABLE, name=self._name)
        self._enter = enter
        self._rows: dict[PartitionKey, str | None] = {}
        self._progress: dict[PartitionKey, Progress] = {}
        self._outdated: set[PartitionKey] = set()  # their rows predate the group's last commit
        self._clean_at = 0.0
        self._is_cleaning_urgent = False
        self._has_warned = False
        self._has_checked_schemas = False
        self._timeout: LockTimeoutError | None = None  # of the last call

    def run[Result](self, work: Callable[[], Result]) -> Result:
        """Call a function that uses the connection, which is closed after an error. Raises `DatabaseOutageError`."""

        def translated() -> Result:
            with translating_errors(self._database, owner=f"group {self._group}", table=TABLE):
                return work()

        try:
            return self._wait_for_turn(translated)
        except Retriable as error:
            if not isinstance(error, SerializationError):
                self.outage_count += 1
            reason = str(error).removeprefix("cannot connect to ")  # it follows the words "waits for"
            raise DatabaseOutageError(reason) from error
        finally:
            self._job.waits.end("turn")

    def _wait_for_turn[Result](self, work: Callable[[], Result]) -> Result:
        """Report a long wait for the group's lock, and queue for it again almost immediately.

        A busy worker releases the lock only for a moment. One that backed off, as in an outage, would keep missing it.
        """
        while self._timeout is None or not self._job.is_stopping:
            self._timeout = None
            try:
                return cast("Result", self._enter(work))
            except LockTimeoutError as timeout:
                self._timeout = timeout
                if not timeout.is_for_turn:
                    raise
                self._job.waits.begin("turn", str(timeout))
                sleep(POLL_S)
        raise self._timeout  # a worker that stops does not wait a second time

    @contextmanager
    def transaction(self, partitions: Collection[PartitionKey]) -> Iterator[dict[PartitionKey, Progress]]:
        """Within `run`, open a transaction. It stores the progress that the caller puts into the yielded dictionary."""
        changes: dict[PartitionKey, Progress] = {}
        with self._database.transaction(self._name):
            table = self._table
            expected = {_key(each): self._rows[each] for each in partitions}
            if not table.exists() or table.get_all_in_batch(list(expected)) != expected:
                raise PositionsChangedError(f"its positions in {self.label} have changed")
            yield changes
            rows = {each: encode_progress(progress) for each, progress in changes.items()}
            with in_original_scope(self._database):
                table.put_all({_key(each): row for each, row in rows.items() if row != self._rows[each]})
        self._rows |= rows
        self._progress |= changes
        self._outdated -= changes.keys()
        self._clean_at = monotonic() + _CLEAN_INTERVAL_S

    def load(self, partitions: Collection[PartitionKey]) -> dict[PartitionKey, Progress]:
        def read() -> dict[PartitionKey, str | None]:
            with self._database.transaction(""):  # projections create the same table under this lock
                if not self._table.exists():
                    self._table.create()
            with self._database.transaction(self._name):
                self._check_table()
                if (letters := self._table.get(_EARLIER_LETTERS_KEY)) is not None:
                    self._job.passes.earlier_letters = decode_earlier_letters(letters)
                return {each: self._table.get(_key(each)) for each in partitions}

        rows = self.run(read)
        self._rows |= rows
        return {each: decode_progress(row) for each, row in rows.items() if row is not None}

    def read_all(self, *, takes_turn: bool = True) -> dict[PartitionKey, Progress]:
        """Return the group's progress in every partition. Unlike `load`, this does not prepare for writing it."""

        def read() -> dict[str, str]:
            # A transaction in SQLite would wait for the write lock. One in PostgreSQL sets the time limits.
            needs_transaction = takes_turn or self._database.dialect == "postgresql"
            lock = self._name if takes_turn else None
            with self._database.transaction(lock) if needs_transaction else nullcontext():
                self._check_table()
                return self._table.entries() if self._table.exists() else {}

        entries = self.run(read)
        self.letter_topic = decode_letter_topic(entries[_LETTERS_KEY]) if _LETTERS_KEY in entries else None
        first = entries.get(_FIRST_POSITIONS_KEY)
        self.first_positions = {} if first is None else decode_first_positions(first)
        rows = [(key.partition("/"), row) for key, row in entries.items()]
        return {(topic, int(index)): decode_progress(row) for (topic, _, index), row in rows if index}

    def _check_table(self) -> None:
        """Report a policy or a search path that hides the positions, before they are taken for missing."""
        self._table.check_readable()
        if not self._has_checked_schemas:
            PositionSchemas(self._database, name=self._name, owner=f"Group {self._group}").warn_of_doubts(_logger)
            self._has_checked_schemas = True

    def warn_if_renamed(self, topics: Collection[str]) -> None:
        """Warn if only other groups have positions in a topic that this group starts to read from its beginning."""

        def read() -> list[tuple[str, str]]:
            with self._database.transaction(None):
                return self._table.all_keys()

        if not topics or self._has_warned:
            return
        keys = [(name, key) for name, key in self.run(read) if name.startswith(_PREFIX)]
        for topic in sorted(topics):
            groups = {name.removeprefix(_PREFIX) for name, key in keys if key.startswith(f"{topic}/")}
            if groups and self._group not in groups:
                self._has_warned = True
                _logger.warning(
                    "Group %s is new and starts at the oldest record of %s, but %s has positions of group %s in that "
                    "topic. If the group was renamed, its handler writes every row again, so stop it and use the old "
                    "name.",
                    *(self._group, topic, self.label, ", ".join(sorted(groups))),
                )
                return

    def save(self, progress: Mapping[PartitionKey, Progress]) -> None:
        def write() -> None:
            with self.transaction(progress) as changes:
                changes.update(progress)

        self.run(write)

    def save_letter_topic(self, topic: LetterTopic) -> None:
        def write() -> None:
            with self._database.transaction(self._name):
                if self._table.exists():
                    self._table.put(_LETTERS_KEY, encode_letter_topic(topic))

        if topic != (self.letter_topic or LetterTopic(None, None)):
            self.run(write)
            self.letter_topic = topic

    def move(self, positions: Mapping[PartitionKey, ReadPosition]) -> None:
        """Store positions that were reached without a record."""
        self.save({each: self._progress[each]._replace(position=position) for each, position in positions.items()})

    def after(self, handled: Sequence[Handled]) -> dict[PartitionKey, Progress]:
        """Return the progress that includes some further records."""
        handled = calls_in(handled)
        changes = {}
        for partition, record in last_records(handled).items():
            old = self._progress[partition]
            changes[partition] = old._replace(position=position_after(record, old.position), unsent=list(old.unsent))
        for record, outputs in handled:
            if outputs:
                changes[record.topic(), record.partition()].unsent.append((record.offset(), outputs))
        return changes

    def unsent(self, partition: PartitionKey) -> list[Handled]:
        """Return the stored output as a batch that ends at the stored position. It needs no input from the log."""
        position, _, unsent, *_ = self._progress[partition]
        if not unsent:
            return []
        outputs = dict(unsent)
        last = (StoredRecord(partition, position.offset - 1, position.epoch), outputs.pop(position.offset - 1, []))
        return [*((StoredRecord(partition, offset, None), each) for offset, each in outputs.items()), last]

    def note_committed(self, positions: Mapping[PartitionKey, ReadPosition]) -> None:
        """Forget the output that the log has committed. The next write of each row removes it from the database."""
        for partition, committed in positions.items():
            old = self._progress[partition]
            unsent = [each for each in old.unsent if each[0] >= committed.offset]
            self._progress[partition] = old._replace(sent=committed.offset, unsent=unsent, replaces="")
            self._outdated.add(partition)
            # `replaces` names an old offset of the group that the next start must tolerate, in case this commit never
            # happened. It has happened now. If the row kept the field and an operator reset the group to that very
            # offset, the next start would ignore the reset instead of reporting it. So the row is rewritten soon.
            self._is_cleaning_urgent |= bool(old.replaces)

    def clean(self, *, is_forced: bool) -> None:
        """Rewrite the outdated rows once no batch has been written for a moment."""
        if self._outdated and (is_forced or self._is_cleaning_urgent or monotonic() >= self._clean_at):
            self.save({each: self._progress[each] for each in self._outdated})
            self._is_cleaning_urgent = False

    def discard(self, partition: PartitionKey) -> None:
        self._rows.pop(partition, None)
        self._progress.pop(partition, None)
        self._outdated.discard(partition)

    def close(self) -> None:
        self._enter(self._database.close)


def _key(partition: PartitionKey) -> str:
    return f"{partition[0]}/{partition[1]}"
