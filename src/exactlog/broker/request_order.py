"""Which requests of one connection may be in progress together.

Apache Kafka starts a request only when the previous one on its connection has a response. Doing the same would give
each pipelined write its own disk sync. A request therefore starts early if it keeps its order by other means:

- Writes of one kind are decided in arrival order, on a state that includes the earlier uncommitted ones.
- Fetches change no log.
- Lookups of brokers and topics do not depend on any write that waits for a commit.
- LeaveGroup ends its member's wait for a rebalance.

Every other request waits. For example, ListOffsets includes an earlier Produce, and InitProducerId cannot abort a
transaction that an earlier EndTxn commits.
"""

from typing import Final

from exactlog.core.protocol.api_keys import ApiKey
from exactlog.network.limits import FrameOrder

_PRODUCER: Final = 1
_PRODUCER_START: Final = 2
_GROUP: Final = 4
_REBALANCE: Final = 8
_FETCH: Final = 16
_OTHER: Final = 32
_HOLDS_CONNECTION: Final = (
    0  # such a handler responds before the next frame is read, so no request needs to wait for it
)

_PRODUCER_WRITE: Final = FrameOrder(_PRODUCER, overlaps=_PRODUCER | _PRODUCER_START)
_GROUP_WRITE: Final = FrameOrder(_GROUP, overlaps=_GROUP)
_LOOKUP: Final = FrameOrder(_HOLDS_CONNECTION, overlaps=_PRODUCER | _PRODUCER_START | _GROUP)
_ALONE: Final = FrameOrder(_OTHER, overlaps=0)

_BY_API: Final[dict[int, FrameOrder]] = {
    ApiKey.PRODUCE: _PRODUCER_WRITE,
    ApiKey.ADD_PARTITIONS_TO_TXN: _PRODUCER_WRITE,
    ApiKey.ADD_OFFSETS_TO_TXN: _PRODUCER_WRITE,
    ApiKey.TXN_OFFSET_COMMIT: _PRODUCER_WRITE,
    ApiKey.END_TXN: _PRODUCER_WRITE,
    ApiKey.INIT_PRODUCER_ID: FrameOrder(_PRODUCER_START, overlaps=_PRODUCER_START),
    ApiKey.OFFSET_COMMIT: _GROUP_WRITE,
    ApiKey.HEARTBEAT: _GROUP_WRITE,
    ApiKey.LEAVE_GROUP: FrameOrder(_GROUP, overlaps=_GROUP | _REBALANCE),
    ApiKey.JOIN_GROUP: FrameOrder(_REBALANCE, overlaps=0),
    ApiKey.SYNC_GROUP: FrameOrder(_REBALANCE, overlaps=0),
    ApiKey.FETCH: FrameOrder(_FETCH, overlaps=_FETCH),
    ApiKey.API_VERSIONS: _LOOKUP,
    ApiKey.METADATA: _LOOKUP,
    ApiKey.FIND_COORDINATOR: _LOOKUP,
}

REQUEST_ORDER: Final = tuple(_BY_API.get(key, _ALONE) for key in range(256))
"""The value of `NetworkLimits.frame_order` for Kafka's protocol."""
