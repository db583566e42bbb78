"""Decides where a processor starts in a partition, from the group's offset, the database and the log.

Without a database, the group's offset is the start. With one, a batch commits twice: first its rows and its output in
SQL, and then that output and the offset in the log. A crash between the two leaves the database ahead, so normally

    stored.sent <= the group's offset <= stored.position

The worker then sends the stored output from the group's offset on, and calls the handler from `stored.position` on.
Starting the handler at the group's offset would write rows twice, and sending all stored output would double records.

Any other order means that one side has changed without the other. A group that is ahead shows a restored database, and
one that is behind `sent` shows a restored log. Those stop the run unless it accepts the loss.
"""

import logging
import secrets
import shlex

from msgspec.structs import replace

from exactlog.core.group.pass_format import GroupOffset, Pass
from exactlog.core.log.positions import (
    ChangeKind,
    LogChange,
    PartitionHistory,
    ReadPosition,
    check_continuity,
    check_position,
)
from exactlog.core.model.errors import DataLossError, ExactlogError, LogChangedError
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.positions.row_gaps import RowGap, gap_between
from exactlog.eos.processing.processor_format import Progress, Unsent, print_group_offset
from exactlog.eos.runtime.interruptions import RestartNeededError

_logger = logging.getLogger("exactlog.eos")


class StartResolver:
    """The decision for one partition. Its methods raise `DataLossError` or `LogChangedError` for an unaccepted loss."""

    def __init__(self, job: ProcessorJob, partition: PartitionKey, history: PartitionHistory) -> None:
        self._job = job
        self._options = job.options
        self._topic, self._index = partition
        self._name = f"{self._topic}-{self._index}"
        self._history = history

    def check_same_log(self, position: ReadPosition) -> bool:
        """Return whether the log still is the one that was read up to a position."""
        change = check_continuity(position, self._history)
        if change is not None:
            self._report_change(change)
        return change is None

    def without_database(self, group: GroupOffset | None) -> GroupOffset:
        if group is not None and group.has_database:
            self._report(
                "the group has a database, but this processor has none, so its rows would be missing",
                "Pass database=. To continue without it, call run(accept_loss=True) once.",
            )
        position = self._checked(group and group.position)
        return GroupOffset(position, current_pass=self._pass_of(group, position))

    def with_database(self, label: str, group: GroupOffset | None, stored: Progress | None) -> Progress:
        chosen, unsent = self._reconcile(label, group, stored)
        position = self._checked(chosen)
        current = stored.current_pass if stored and chosen is stored.position else self._pass_of(group, position)
        unsent = [each for each in unsent if each[0] < position.offset]
        if group is not None and group.has_database and group.position == position:
            return Progress(position, position.offset, [], "", current)
        sent = unsent[0][0] if unsent else position.offset
        return Progress(position, sent, unsent, print_group_offset(group), current)

    def _pass_of(self, group: GroupOffset | None, position: ReadPosition) -> Pass:
        """Return the pass of the group's offset, or begin one. See `passes` for the start in a retry topic."""
        if group is not None and group.current_pass is not None:
            return group.current_pass
        has_forgotten = group is None and self._job.passes.is_new_group and self._options.delays.step_of(self._topic)
        return Pass(secrets.token_hex(8), self._history.end_offset if has_forgotten else position.offset)

    def _reconcile(
        self, label: str, group: GroupOffset | None, stored: Progress | None
    ) -> tuple[ReadPosition | None, Unsent]:
        """Return the position to check, and the output to send first.

        The database commits first, so the group's offset is normally from `stored.sent` up to `stored.position`.
        """
        if gap := gap_between(stored, group):
            report_gap(self._job, (self._topic, self._index), gap, label)
            return gap.end, []
        if stored is None:
            return group and group.position, []
        if stored.replaces == print_group_offset(group):
            return stored.position, stored.unsent
        reached = f"{label} is at offset {stored.position.offset}"
        if group is None:
            if check_continuity(stored.position, self._history) is None:  # otherwise that change is the cause
                self._report(
                    f"the group's offset was deleted, has expired or was lost in a restore, and {reached}",
                    "To continue at the database's offset, call run(accept_loss=True) once. Output and dead letters "
                    "that a restore has lost are not sent again.",
                )
            return stored.position, []
        offset = group.position.offset
        if not group.has_database:
            is_same_topic = stored.position.topic_id in {None, self._history.topic_id}
            cause = f"or has run without the database, and {reached}" if is_same_topic else "in a restored or new topic"
            self._report(
                f"the group was reset to offset {offset}, {cause}",
                f"To continue at offset {offset}, call run(accept_loss=True) once. The handler then writes the rows "
                "of all later records, even if the database has them.",
            )
            return group.position, []
        if offset < stored.sent:
            self._report(
                f"the log went back: the group had committed offset {stored.sent}, and now has offset {offset}, so the "
                f"output and the dead letters of offsets {offset} to {stored.sent - 1} are lost",
                "To keep the database's rows and continue, call run(accept_loss=True) once. A record that had failed "
                "at those offsets then has no row, output or letter, so produce it again.",
            )
        return stored.position, [each for each in stored.unsent if each[0] >= offset]

    def _checked(self, position: ReadPosition | None) -> ReadPosition:
        history = self._history
        is_retry_topic = self._options.delays.step_of(self._topic)
        if position is None and history.complete_from and is_retry_topic and not self._job.passes.is_new_group:
            position = ReadPosition(0)  # the deleted retries were waiting
        if position is None:
            _logger.info(
                "Group %s has no offset in %s, and starts at its oldest record, offset %d.",
                *(self._options.group, self._name, history.start_offset),
            )
            return history.begin(history.start_offset)
        if position == ReadPosition(position.offset):
            # No processor has stored it, so it is a fresh start, as after a reset. Like a new group, that needs only
            # the tombstones which the log still has.
            position = replace(position, compacted_end=history.begin(position.offset).compacted_end)
        if (change := check_position(position, history, needs_tombstones=self._options.needs_tombstones)) is not None:
            self._report_change(change)
            return change.resume
        return history.advance(position, max(position.offset, history.start_offset))

    def _report_change(self, change: LogChange) -> None:
        hint = "To accept the loss and continue, call run(accept_loss=True) once"
        if change.kind.is_other_log:
            effect = f"It then handles every record from offset {change.resume.offset} on, even a copy of an old one"
            self._report(change.reason, f"{hint}. {effect}.")
            return
        if change.kind is ChangeKind.TOMBSTONES_REMOVED:
            self._report(
                f"{change.reason}; the group was behind for longer than the topic's delete.retention.ms",
                "Rebuild what the handler derives from this topic, with a new group, and raise delete.retention.ms. "
                f"{hint}. If the handler needs no tombstones, pass needs_tombstones=False to Processor.",
                DataLossError,
            )
            return
        if self._options.database is None:
            target = f"{shlex.quote(self._options.group)} {self._topic}:{self._index}"
            hint += f", or run `exactlog group reset-offsets {target} --to start`"
        self._report(change.reason, f"{hint}.", DataLossError)

    def _report(self, reason: str, hint: str, error: type[ExactlogError] = LogChangedError) -> None:
        report_loss(self._job, (self._topic, self._index), reason, hint, error)


def report_gap(
    job: ProcessorJob, partition: PartitionKey, gap: RowGap, label: str, *, has_positions: bool = True
) -> None:
    """Return only if the missing rows are accepted. A run that may refill them does so when it restarts."""
    committed = f"the group has committed offset {gap.end.offset}"
    if gap.start is None:
        reason = f"{committed} with a database, but {label} has no position, so it is empty, older or another one"
    else:
        reason = f"the database went back: {committed}, but {label} is at offset {gap.start.offset}"
    if job.may_refill:
        raise RestartNeededError(f"{reason}. Unless it was restored, stop the workers that use another database")
    restore = "Then" if has_positions else "Restore a backup from after the group's first run, and"
    hint = (
        "Stop any worker of the group that uses another database, such as a second environment, and check that "
        f"migrations keep the table of positions. {restore} call run(refill=True), which writes the missing rows. To "
        "continue without them, call run(accept_loss=True) once. If another environment handled those records, it "
        "also got their output and dead letters, which neither option sends again."
    )
    report_loss(job, partition, reason, hint)


def report_loss(
    job: ProcessorJob, partition: PartitionKey, reason: str, hint: str, error: type[ExactlogError] = LogChangedError
) -> None:
    """Raise the error, or log the reason if the run accepts losses."""
    name = f"{partition[0]}-{partition[1]}"
    if not job.accepts_loss:
        raise error(f"group {job.options.group} cannot continue in {name}: {reason}", hint=hint)
    _logger.warning("Group %s accepts a loss in %s: %s.", job.options.group, name, reason)
