"""InitProducerId (key 22).

- v1: changes throttling only.
- v3: the producer sends its current id and epoch to get the next epoch (KIP-360).
- v4: PRODUCER_FENCED (KIP-588).
- v5: TRANSACTION_ABORTABLE (KIP-890).

Version 6 (two-phase commit, KIP-939) is unstable and is not declared.
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message
from exactlog.core.codec.wire_types import Field, Int16, Int32, Int64, String
from exactlog.core.protocol.messages.produce import FIRST_TAG_OF_OUR_OWN


class InitProducerIdRequest(Message):
    """`transactional_id` is null for a producer that is only idempotent."""

    api_key = 22
    versions = "0-5"
    flexible = "2+"

    transactional_id: String | None = ""
    transaction_timeout_ms: Int32 = 0
    producer_id: Annotated[Int64, Field("3+")] = -1
    producer_epoch: Annotated[Int16, Field("3+")] = -1


class InitProducerIdResponse(Message):
    api_key = 22
    versions = "0-5"
    flexible = "2+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    producer_id: Int64 = -1
    producer_epoch: Int16 = 0
    write_error: Annotated[String, Field("2+", tag=FIRST_TAG_OF_OUR_OWN, ignorable=True)] = ""
    """exactlog's own field: why no producer id can be reserved."""
