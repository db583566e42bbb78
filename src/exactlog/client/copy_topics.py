"""Decides whether a topic is for retries or dead letters, so that an erasure may change it without being told to.

Only a `Processor` knows its dead-letter topic. And a program that reads letters can forward their headers into a topic
of its own, such as invoices, which must stay. So a topic that is not declared must show it by its records.
"""

from contextlib import suppress
from typing import Final

from exactlog.client.denials import is_denial
from exactlog.client.ports import EARLIEST, LATEST, Client, IsolationLevel
from exactlog.client.redrive_plan import offsets_at
from exactlog.core.group.retry_format import retry_step_of
from exactlog.core.group.share.dead_letter_format import decode_dead_letter
from exactlog.core.model.errors import KafkaError, NotFoundError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.record_format import Record
from exactlog.core.topic_kinds import SAMPLED_RECORDS

_LETTER_TOPIC_KEY: Final = "errors.deadletterqueue.group.enable"


async def is_declared_for_copies(client: Client, topic: str) -> bool:
    """Return whether a topic has the name of a retry topic, or the setting that admits a share group's letters."""
    if retry_step_of(topic) is not None:
        return True
    configs = (await client.describe_topic(topic, configs="optional")).configs
    return any(each.name == _LETTER_TOPIC_KEY and each.value == "true" for each in configs)


async def has_forwarded_headers(client: Client, topic: str) -> bool:
    """Return whether one of a topic's first letters has its original's key but another value, unlike a real one."""
    described = await client.describe_topic(topic, configs="none")
    names = [TopicPartition(topic, each.partition) for each in described.partitions]
    ends = await offsets_at(client, names, LATEST, IsolationLevel.READ_COMMITTED)
    sample: list[Record] = []
    try:
        async for found in client.consume(await offsets_at(client, names, EARLIEST), ends=ends):
            sample.append(found.record)
            if len(sample) == SAMPLED_RECORDS:
                break
        for record in sample:
            if await _differs_from_original(client, record):
                return True
    except KafkaError as error:
        if not is_denial(error):  # An erasure needs no permission to read.
            raise
    return False


async def _differs_from_original(client: Client, record: Record) -> bool:
    letter = decode_dead_letter(record)
    if letter is None or letter.copy is None:
        return False
    source = letter.source
    with suppress(NotFoundError):
        start, end = [(await offsets_at(client, [source], time))[source] for time in (EARLIEST, LATEST)]
        async for found in client.consume_at(source, [letter.offset] if start <= letter.offset < end else []):
            return found.record.key == record.key and found.record.value != record.value
    return False
