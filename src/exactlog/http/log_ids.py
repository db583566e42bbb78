"""The `log_id` of a response, which ties a later change of offsets to the log that the client saw.

It is the origin of a `ReadPosition` at offset 0 that depends on everything up to the end of the log. So it is valid for
any offset that the client saw, also when the leader epoch changes between that offset and the end.
"""

from msgspec.structs import replace

from exactlog.core.log.positions import check_continuity, parse_origin, print_origin
from exactlog.http.event_ids import history_of
from exactlog.http.problems import ProblemError
from exactlog.storage.partition.partition_log import PartitionLog


def log_id_of(log: PartitionLog, end_offset: int) -> str:
    """Return the id of a partition's records below `end_offset`."""
    return print_origin(replace(history_of(log).begin(end_offset), compacted_end=0, stable_end=end_offset))


def check_log_id(log: PartitionLog, log_id: str, *, hint: str) -> None:
    """Raise a 409 problem if the topic was recreated, or restored to an older state, since it had this id."""
    if (change := check_continuity(parse_origin(log_id.strip(), offset=0), history_of(log))) is not None:
        detail = f"cannot set an offset in {log.topic_partition}: {change.reason}; nothing was committed"
        raise ProblemError(409, "log-changed", detail, hint=hint)
