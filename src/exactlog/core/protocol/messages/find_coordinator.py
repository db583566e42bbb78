"""FindCoordinator (key 10).

- v1: key type (0 for a group, 1 for a transactional id; KIP-98) and error messages.
- v2: changes throttling only.
- v4: several keys per request (KIP-699).
- v5: TRANSACTION_ABORTABLE (KIP-890).
- v6: key type 2, share group (KIP-932).

exactlog's own field `write_error` says why the coordinator cannot write, because most of its responses have no message.
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int8, Int16, Int32, String
from exactlog.core.protocol.messages.produce import FIRST_TAG_OF_OUR_OWN


class FindCoordinatorRequest(Message):
    api_key = 10
    versions = "0-6"
    flexible = "3+"

    key: Annotated[String, Field("0-3")] = ""
    key_type: Annotated[Int8, Field("1+")] = 0
    coordinator_keys: Annotated[tuple[String, ...], Field("4+")] = ()


class Coordinator(Structure):
    key: String = ""
    node_id: Int32 = 0
    host: String = ""
    port: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = ""
    write_error: Annotated[String, Field("4+", tag=FIRST_TAG_OF_OUR_OWN)] = ""


class FindCoordinatorResponse(Message):
    api_key = 10
    versions = "0-6"
    flexible = "3+"

    throttle_time_ms: Annotated[Int32, Field("1+", ignorable=True)] = 0
    error_code: Annotated[Int16, Field("0-3")] = 0
    error_message: Annotated[String | None, Field("1-3", ignorable=True)] = ""
    node_id: Annotated[Int32, Field("0-3")] = 0
    host: Annotated[String, Field("0-3")] = ""
    port: Annotated[Int32, Field("0-3")] = 0
    coordinators: Annotated[tuple[Coordinator, ...], Field("4+")] = ()
