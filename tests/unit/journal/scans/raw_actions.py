"""Writes actions straight to a topic, many in one batch."""

from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.expectation import ANY
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.new_actions import NewEvent, new_append
from exactlog.core.journal.payload import TextPayload

BATCH_RECORDS = 50


def append(text, after=0, expect=ANY, count=1):
    return new_append([NewEvent(TextPayload(text))] * count, last_seq_nr=after, expect=expect)


def fillers(count, prefix="other"):
    return [(f"{prefix}-{number}", append("filler")) for number in range(count)]


async def write(journals, topic, actions):
    for start in range(0, len(actions), BATCH_RECORDS):
        batch = actions[start : start + BATCH_RECORDS]
        records = [encode_action(JournalKey(topic, key_id), action, timestamp_ms=1) for key_id, action in batch]
        await journals.parts.client.produce(topic, records, partition=0)
