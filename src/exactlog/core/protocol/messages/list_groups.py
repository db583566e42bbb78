"""ListGroups (key 16).

- v2: changes throttling only.
- v4: group states (KIP-518).
- v5: group types (KIP-848).

exactlog adds tagged fields (KIP-482). With `wants_idle_times`, a group whose offsets have long been unused has
`kept_idle_ms`.
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int16, Int32, Int64, String
from exactlog.core.protocol.messages.produce import FIRST_TAG_OF_OUR_OWN


class ListGroupsRequest(Message):
    """An empty filter matches all groups."""

    api_key = 16
    versions = "0-5"
    flexible = "3+"

    states_filter: Annotated[tuple[String, ...], Field("4+")] = ()
    types_filter: Annotated[tuple[String, ...], Field("5+")] = ()
    wants_idle_times: Annotated[Bool, Field("3+", tag=FIRST_TAG_OF_OUR_OWN, ignorable=True)] = False


class ListedGroup(Structure):
    group_id: String = ""
    protocol_type: String = ""
    group_state: Annotated[String, Field("4+", ignorable=True)] = ""
    group_type: Annotated[String, Field("5+", ignorable=True)] = ""
    kept_idle_ms: Annotated[Int64, Field("3+", tag=FIRST_TAG_OF_OUR_OWN, ignorable=True)] = 0


class ListGroupsResponse(Message):
    api_key = 16
    versions = "0-5"
    flexible = "3+"

    throttle_time_ms: Annotated[Int32, Field("1+", ignorable=True)] = 0
    error_code: Int16 = 0
    groups: tuple[ListedGroup, ...] = ()
