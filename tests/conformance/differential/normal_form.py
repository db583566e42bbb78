"""Converts responses to trees of plain values, and masks the values that must differ between two brokers.

Each mask is narrow: it matches only the broker's own value of a field, or a value of the kind that brokers generate.

- Topic, producer, member and fetch session ids are numbered by first appearance in a scenario, so that equal ids stay
  equal.
- The host, port and cluster id are masked if they are the broker's own. Any other value stays visible.
- Leader epochs are relative to the epoch of a new topic.
- Transaction coordinator epochs, including those in markers, are relative to the current coordinator's epoch.
- Append and commit times are masked if they are within an hour of now.
- Log directories and disk sizes are masked, because they depend on the machine.
- The finalized features epoch is masked, because it counts the records of a metadata log.
- Error messages and documentation are reduced to whether they exist, because each broker has its own wording.
- Internal topics, and the topics, groups and users of other scenarios, are omitted unless the request names them.
- The order of named elements and of a transaction's partitions is ignored, because the protocol does not promise it.
  Where an order is promised, a scenario checks it.
"""

import re
import struct
import time
import uuid

import msgspec
from msgspec.structs import replace

from exactlog.core.model.ids import ZERO_UUID
from exactlog.core.protocol.messages.describe_transactions import TransactionTopic
from exactlog.core.record.batch_format import iter_headers
from exactlog.core.record.record_format import decode_records

HOUR_MS = 3_600_000
UUID_AT_END = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$|[A-Za-z0-9_-]{22}$")

ID_FIELDS = {"producer_id": "producer", "session_id": "session"}
EPOCH_FIELDS = {"leader_epoch", "committed_leader_epoch", "partition_leader_epoch", "epoch"}
TIME_FIELDS = {
    "log_append_time_ms",
    "last_timestamp",
    "max_timestamp",
    "base_timestamp",
    "timestamp",
    "timestamp_ms",
    "transaction_start_time_ms",
}
TEXT_FIELDS = {"error_message", "acknowledge_error_message", "documentation", "batch_index_error_message"}
MEMBER_FIELDS = {"member_id", "leader"}
DISK_FIELDS = {"total_bytes", "usable_bytes"}

NAMELESS = {"None", "", "no id"}
MARKER = struct.Struct(">hi")
NAME_FIELDS = ("name", "topic", "group_id", "resource_name", "transactional_id", "user")
FOREIGN = re.compile(r"d[0-9a-f]{6}-|first-|__")

# The first of these fields that a structure has identifies it among its siblings.
KEY_FIELDS = (
    "transactional_id",
    "resource_name",
    "group_id",
    "member_id",
    "user",
    "name",
    "topic",
    "topic_id",
    "topic_name",
    "partition_index",
    "partition",
    "index",
    "key",
    "api_key",
    "node_id",
    "broker_id",
    "base_offset",
    "producer_id",
    "log_dir",
)


class Normaliser:
    """Converts one broker's responses in one scenario to their normal form.

    Args:
        own: the broker's own values by field name: `host`, `port`, `cluster_id`.
        epoch: the leader epoch of a new topic.
        coordinator_epoch: the epoch in transaction markers.
        prefix: the prefix of the scenario's names. It and the part number that follows are replaced by `~`.
    """

    def __init__(self, *, own, epoch, prefix, coordinator_epoch=0):
        self._own = own
        self._epoch = epoch
        self._coordinator_epoch = coordinator_epoch
        self._prefix = re.compile(re.escape(prefix) + "[0-9]+-")
        self._prefix_text = prefix
        self._own_name = self._prefix
        self._symbols = {}
        self._asked_about = set()

    def begin(self, part):
        """Start a part of the scenario: restart the numbering of ids, and ignore the resources of other parts.

        The resources of the first part are shared by all parts.
        """
        self._symbols = {value: symbol for value, symbol in self._symbols.items() if "~" in symbol}
        self._own_name = re.compile(f"{re.escape(self._prefix_text)}(1|{part})-")

    def name_id(self, value, symbol):
        """Assign a symbol to an id before the id appears in a response."""
        self._symbols[value] = symbol

    def tree(self, message, *, of=None):
        """Return the normal form of a response to the request `of`."""
        self._asked_about = set(_texts(of))
        return self._tree(message)

    def _tree(self, value, field=""):
        match value:
            case msgspec.Struct():
                self._name_topic(value)
                if isinstance(value, TransactionTopic):  # the partitions are a set
                    value = replace(value, partitions=tuple(sorted(value.partitions)))
                return {name: self._tree(getattr(value, name), name) for name in value.__struct_fields__}
            case tuple() | list():
                return self._array([self._tree(item, field) for item in value if not self._is_foreign(item)])
            case uuid.UUID():
                return "no id" if value == ZERO_UUID else self._symbol(value, "id")
            case memoryview() | bytes() | bytearray():
                return self._records(bytes(value)) if field == "records" else bytes(value)
            case str():
                return self._text(value, field)
            case bool() | None:
                return value
            case int():
                return self._number(value, field)
        raise TypeError(type(value))

    def _name_topic(self, value):
        """Name a topic id after the topic name in the same structure."""
        name, topic_id = getattr(value, "name", ""), getattr(value, "topic_id", ZERO_UUID)
        if name and topic_id != ZERO_UUID:
            self._symbols.setdefault(topic_id, f"id of {self._prefix.sub('~', name)}")

    def _is_foreign(self, item):
        if isinstance(item, TransactionTopic):
            return False
        name = next((getattr(item, field) for field in NAME_FIELDS if hasattr(item, field)), None)
        return bool(name and FOREIGN.match(name)) and name not in self._asked_about and not self._own_name.match(name)

    def _array(self, items):
        """Key the elements by name, or by index if they have no name field. A repeated key gets a `'` appended."""
        keyed = {}
        for index, item in enumerate(items):
            key = str(index)
            if isinstance(item, dict):
                names = [str(item[name]) for name in KEY_FIELDS if not isinstance(item.get(name, {}), dict)]
                key = next((name for name in names if name not in NAMELESS), "nameless" if names else key)
            while key in keyed:
                key += "'"
            keyed[key] = item
        return keyed

    def _symbol(self, value, kind):
        if value not in self._symbols:
            number = 1 + sum(symbol.startswith(kind) for symbol in self._symbols.values())
            self._symbols[value] = f"{kind} {number}"
        return self._symbols[value]

    def _text(self, value, field):
        if self._own.get(field) == value:
            return f"<{field}>"
        if field in TEXT_FIELDS and value:
            return "<text>"
        if field == "log_dir" and value:
            return "<log dir>"
        if field in MEMBER_FIELDS and UUID_AT_END.search(value):
            made_up = UUID_AT_END.search(value).group()
            return value.removesuffix(made_up) + self._symbol(made_up, "member")
        return self._prefix.sub("~", value)

    def _number(self, value, field):
        if self._own.get(field) == value:
            return f"<{field}>"
        if field in ID_FIELDS and value > 0:
            return self._symbol((field, value), ID_FIELDS[field])
        if field == "producer_id" and value == 0:  # Kafka's first producer id is 0
            return self._symbol((field, value), "producer")
        if field in EPOCH_FIELDS and value >= 0:
            return f"epoch {value - self._epoch}"
        if field == "coordinator_epoch" and value >= 0:
            return f"coordinator epoch {value - self._coordinator_epoch}"
        if field in TIME_FIELDS and abs(value - time.time() * 1000) < HOUR_MS:
            return "<now>"
        if field in DISK_FIELDS and value > 0:
            return "<bytes>"
        if field == "finalized_features_epoch" and value >= 0:
            return "<count>"
        return value

    def _records(self, content):
        """Return the decoded batches without their CRCs, because a CRC covers the masked producer id."""
        batches = []
        end = 0
        for position, header in iter_headers(content, may_be_cut=True):
            end = position + header.size_bytes
            batch = self._tree(header)
            del batch["crc"]
            records = decode_records(content, position, header=header)
            if header.is_control:
                records = [self._marker(record) for record in records]
            batch["records"] = {str(index): self._tree(record) for index, record in enumerate(records)}
            batches.append(batch)
        return self._array(batches) | ({"cut": True} if end != len(content) else {})

    def _marker(self, record):
        """Return a marker whose coordinator epoch is relative to the current coordinator's."""
        version, epoch = MARKER.unpack(record.value)
        return replace(record, value=MARKER.pack(version, epoch - self._coordinator_epoch))


def _texts(value):
    """Yield every string in a request."""
    match value:
        case str():
            yield value
        case tuple():
            for item in value:
                yield from _texts(item)
        case msgspec.Struct():
            for name in value.__struct_fields__:
                yield from _texts(getattr(value, name))
