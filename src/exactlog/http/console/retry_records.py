"""Explains a record of a processor's retry topic."""

from contextlib import suppress

from msgspec import Struct

from exactlog.broker.handling.delay_reports import delay_report
from exactlog.core.group.retry_format import RetrySource, RetryStep, decode_retry_headers, retry_step_of
from exactlog.core.model.errors import DecodeError, ExactlogError
from exactlog.core.model.ids import TopicPartition
from exactlog.http.caller import Caller
from exactlog.http.operations.log_scan import Found


class RetryView(Struct):
    """`is_handled` is None if the group's offsets cannot be read, and `due_ms` if the step's delay is unknown."""

    step: RetryStep
    source: RetrySource
    is_handled: bool | None = None
    due_ms: int | None = None


async def retry_view(caller: Caller, at: TopicPartition, found: Found) -> RetryView | None:
    """Return None for a record that is not a retry."""
    step, decoded = retry_step_of(at.topic), None
    with suppress(DecodeError):  # the page shows the malformed header as it is
        decoded = step and decode_retry_headers(found.record.headers)
    if step is None or decoded is None:
        return None
    view = RetryView(step, decoded[0])
    try:
        committed = await (await caller.client()).list_committed_offsets(step.group, partitions=[at])
    except ExactlogError:  # the user may not describe the group
        return view
    view.is_handled = at in committed and committed[at].offset > found.record.offset
    for each in delay_report(caller.services, step.group, lambda name: name == at.topic).topics:
        view.due_ms = found.record.timestamp_ms + each.delay_ms
    return view
