"""Detects input that a block's consumer has skipped, because it was deleted or because auto-commit passed it."""

import logging
from collections.abc import Mapping

from exactlog.eos.client import TransactionalClient
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.errors import InputLostError

_logger = logging.getLogger("exactlog.eos")


async def check_deleted_input(
    client: TransactionalClient,
    given: Mapping[PartitionKey, set[int]],
    committed: Mapping[PartitionKey, int],
    *,
    timeout_s: float,
) -> None:
    """Raise `InputLostError` if committing the given offsets would pass records that were deleted unread.

    A client library skips deleted records as silently as it skips markers. Gaps are therefore common, and only one
    below the log start is worth a request.
    """
    with_gap = [key for key, offsets in given.items() if 0 <= committed[key] <= max(offsets) - len(offsets)]
    if not with_gap:
        return
    checked = client.consumer_state().checked_starts
    starts = await client.log_starts(with_gap, timeout_s=timeout_s)
    suspects = [key for key in with_gap if committed[key] < starts[key] != checked.get(key)]
    if not suspects:
        return
    current = await client.committed(suspects, timeout_s=timeout_s)  # The program may have accepted the loss itself.
    for key, end in (await client.deleted_records_ends(suspects, timeout_s=timeout_s)).items():
        last_deleted = (starts[key] if end is None else end) - 1
        if last_deleted > max(given[key]):
            continue  # These records were fetched before the deletion. A later block shows whether the rest were too.
        if current[key] <= last_deleted and last_deleted not in given[key]:
            _report_deleted(key, range(current[key], last_deleted + 1), is_certain=end is not None)
        checked[key] = starts[key]


def _report_deleted(key: PartitionKey, offsets: range, *, is_certain: bool) -> None:
    topic, index = key
    problem = f"offsets {offsets.start} to {offsets[-1]} of {topic}-{index} were deleted before they were processed"
    if is_certain:
        raise InputLostError(problem, hint=f"to accept the loss, stop the group and run {_reset_command(key, 'start')}")
    _logger.warning("The %s. This broker does not report whether they held records or only markers.", problem)


def passed_input_error(passed: Mapping[PartitionKey, int | None]) -> InputLostError:
    """Return the error for partitions whose offsets auto-commit has moved, with each first unprocessed one if known."""
    names = ", ".join(f"{topic}-{index}" for topic, index in sorted(passed))
    commands = [_reset_command(key, "OFFSET" if passed[key] is None else passed[key]) for key in sorted(passed)]
    return InputLostError(
        f"the block failed, but auto-commit or commit() has moved the offsets of {names} past unprocessed records",
        hint=f"set enable.auto.commit=false, stop the group, and run {' and '.join(commands)}",
    )


def _reset_command(key: PartitionKey, position: object) -> str:
    topic, index = key
    return f"`exactlog group reset-offsets GROUP {topic}:{index} --to {position}`"
