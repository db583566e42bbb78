"""The states that each journal has had, computed from the broker's files without the library's rules."""

from collections import defaultdict
from typing import NamedTuple

from exactlog.client.wire.partitioner import partition_of_key
from exactlog.core.journal.actions import Append, Delete, Mark
from exactlog.core.journal.event_journal_format import decode_action
from exactlog.core.journal.event_rows import payload_of
from exactlog.core.journal.keys import record_id_of
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_format import decode_header
from exactlog.core.record.control_record_format import decode_marker
from exactlog.core.record.record_format import decode_records


def evolve(state, event):
    """Fold events into a text that shows which of them it includes."""
    return f"{state}{event['id']} "


def folded(events):
    return "".join(evolve("", event) for event in events)


class State(NamedTuple):
    """A journal after the action at `offset`. `events` has the whole incarnation, whose first ones may be deleted."""

    offset: int
    incarnation: object = None
    events: tuple = ()
    deleted: int = 0
    expires_ms: int | None = None

    @property
    def readable(self):
        """The number and the id of each event that is not deleted."""
        return [(number, event["id"]) for number, event in enumerate(self.events, 1) if number > self.deleted]

    def meets(self, expect):
        return (
            expect.exists in (None, bool(self.events))
            and expect.seq_nr in (None, len(self.events))
            and expect.record_id in (None, self.incarnation)
        )


class LogCopy:
    """Copies a topic's committed actions before any client can see, trim or erase them."""

    def __init__(self, broker, topic, partition_count):
        self._broker = broker
        self._topic = topic
        self._ends = [0] * partition_count
        self._committed = []
        self._undecided = defaultdict(list)
        broker.network.before_delivery = self._copy

    def end(self, name):
        """Return the high watermark of a journal's partition."""
        self._copy()
        return self._ends[self._partition_of(name)]

    def changes(self, name):
        """Yield each action of a journal that took effect, with the states before and after it."""
        state = State(-1)
        for record in sorted(self._committed, key=lambda record: record.offset):
            if record.key.id == name and not isinstance(record.action, Mark) and state.meets(record.action.expect):
                after = _after(state, record)
                yield record, state, after
                state = after

    async def retained_events(self, name):
        """Return the offset and the number of each event of a journal whose content the broker still has."""
        topics, number = self._broker.node.services.topics, self._partition_of(name)
        await topics.open(self._topic, number)
        partition = topics.open_partition(self._topic, number)
        actions = [
            decode_action(partition.topic_partition, record)
            for header, record in _records(partition, partition.log_start_offset)
            if not header.is_control
        ]
        appends = [each for each in actions if each.key.id == name and isinstance(each.action, Append)]
        return [(each.offset, event.seq_nr) for each in appends for event in payload_of(each).events if event.payload]

    def _partition_of(self, name):
        return partition_of_key(name.encode(), partition_count=len(self._ends))

    def _copy(self):
        node = self._broker.node
        for number, end in enumerate(self._ends):
            partition = None if node.is_killed else node.services.topics.open_partition(self._topic, number)
            if partition is not None and end < partition.high_watermark:
                for header, record in _records(partition, end):
                    self._add(partition.topic_partition, header, record)
                self._ends[number] = partition.high_watermark

    def _add(self, topic_partition, header, record):
        writer = (topic_partition, header.producer_id)
        if header.is_control:
            ended = self._undecided.pop(writer, [])
            self._committed += ended if decode_marker(record).is_commit else []
        elif header.is_transactional:
            self._undecided[writer].append(decode_action(topic_partition, record))
        else:
            self._committed.append(decode_action(topic_partition, record))


def _records(partition, offset):
    while offset < (end := partition.high_watermark):
        batch = bytes(partition.committed.read(offset, end_offset=end, bytes_max=1, at_least_one_batch=True))
        header = decode_header(batch)
        for record in decode_records(batch):
            if record.offset >= offset:
                yield header, record
        offset = header.base_offset + header.last_offset_delta + 1


def _after(state, record):
    action = record.action
    if isinstance(action, Delete):
        return state._replace(offset=record.offset, deleted=max(state.deleted, min(action.to, len(state.events))))
    if not isinstance(action, Append):
        return State(record.offset)
    assert action.range.first == len(state.events) + 1, f"{record} does not continue {state}"
    payload = payload_of(record)
    topic_partition = TopicPartition(record.key.topic, record.place.partition)
    return state._replace(
        offset=record.offset,
        incarnation=state.incarnation or record_id_of(topic_partition, record.offset),
        events=state.events + tuple(event.payload.value() for event in payload.events),
        expires_ms=payload.expire_after and record.timestamp_ms + payload.expire_after.ns // 10**6,
    )
