"""DescribeLogDirs (key 35).

- v1: changes throttling only.
- v3: a top-level error code.
- v4: total and usable disk space (KIP-827).
- v5: cordoned directories, which accept no new partitions (KIP-1066).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int16, Int32, Int64, String


class DescribableLogDirTopic(Structure):
    topic: String = ""
    partitions: tuple[Int32, ...] = ()


class DescribeLogDirsRequest(Message):
    """Null `topics` selects all partitions."""

    api_key = 35
    versions = "0-5"
    flexible = "2+"

    topics: tuple[DescribableLogDirTopic, ...] | None = ()


class DescribeLogDirsPartition(Structure):
    partition_index: Int32 = 0
    partition_size: Int64 = 0
    offset_lag: Int64 = 0
    is_future_key: Bool = False


class DescribeLogDirsTopic(Structure):
    name: String = ""
    partitions: tuple[DescribeLogDirsPartition, ...] = ()


class DescribeLogDirsResult(Structure):
    error_code: Int16 = 0
    log_dir: String = ""
    topics: tuple[DescribeLogDirsTopic, ...] = ()
    total_bytes: Annotated[Int64, Field("4+", ignorable=True)] = -1
    usable_bytes: Annotated[Int64, Field("4+", ignorable=True)] = -1
    is_cordoned: Annotated[Bool, Field("5+", ignorable=True)] = False


class DescribeLogDirsResponse(Message):
    api_key = 35
    versions = "0-5"
    flexible = "2+"

    throttle_time_ms: Int32 = 0
    error_code: Annotated[Int16, Field("3+", ignorable=True)] = 0
    results: tuple[DescribeLogDirsResult, ...] = ()
