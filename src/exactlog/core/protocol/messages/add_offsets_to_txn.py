"""AddOffsetsToTxn (key 25): adds a consumer group's offsets to a transaction.

- v1: changes throttling only.
- v2: PRODUCER_FENCED (KIP-588).
- v4: TRANSACTION_ABORTABLE (KIP-890).
"""

from exactlog.core.codec.message_schema import Message
from exactlog.core.codec.wire_types import Int16, Int32, Int64, String


class AddOffsetsToTxnRequest(Message):
    api_key = 25
    versions = "0-4"
    flexible = "3+"

    transactional_id: String = ""
    producer_id: Int64 = 0
    producer_epoch: Int16 = 0
    group_id: String = ""


class AddOffsetsToTxnResponse(Message):
    api_key = 25
    versions = "0-4"
    flexible = "3+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
