"""ListTransactions (key 66, KIP-664).

- v1: filters by how long a transaction has been open (KIP-994).
- v2: filters by a pattern on the transactional id (KIP-1152).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int16, Int32, Int64, String


class ListTransactionsRequest(Message):
    """An empty filter matches all transactions."""

    api_key = 66
    versions = "0-2"
    flexible = "0+"

    state_filters: tuple[String, ...] = ()
    producer_id_filters: tuple[Int64, ...] = ()
    duration_filter: Annotated[Int64, Field("1+")] = -1
    transactional_id_pattern: Annotated[String | None, Field("2+")] = None


class ListedTransaction(Structure):
    transactional_id: String = ""
    producer_id: Int64 = 0
    transaction_state: String = ""


class ListTransactionsResponse(Message):
    api_key = 66
    versions = "0-2"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    unknown_state_filters: tuple[String, ...] = ()
    transaction_states: tuple[ListedTransaction, ...] = ()
