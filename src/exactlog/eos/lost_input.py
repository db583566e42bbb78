"""Detects input that a block's consumer has skipped, because it was deleted or because auto-commit passed it."""

import logging
from collections.abc import Collection, Mapping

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


async def starts_of_empty(
    client: TransactionalClient, partitions: Collection[PartitionKey], *, timeout_s: float
) -> Mapping[PartitionKey, int]:
    """Return a first offset for each empty partition that has none, so that a later loss there is noticed.

    In an empty partition, every value of `auto.offset.reset` gives that same offset.
    """
    committed = await client.committed(partitions, timeout_s=timeout_s)
    missing = [key for key in partitions if committed[key] < 0]
    bounds = await client.bounds(missing, timeout_s=timeout_s) if missing else {}
    return {key: offsets.start for key, offsets in bounds.items() if not offsets}


def _report_deleted(key: PartitionKey, offsets: range, *, is_certain: bool) -> None:
    topic, index = key
    problem = f"offsets {offsets.start} to {offsets[-1]} of {topic}-{index} were deleted before they were processed"
    if is_certain:
        hint = "`exactlog group describe GROUP` lists every partition with a loss, and the command that accepts it"
        raise InputLostError(problem, hint=hint)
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
