"""A topic with a share group and a dead-letter topic, driven by single requests."""

from exactlog.core.group.pass_format import Source, decode_metadata
from exactlog.core.group.share.dead_letter_format import decode_dead_letter, processor_letter_headers
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest
from exactlog.core.protocol.messages.describe_share_group_offsets import DescribeShareGroupOffsetsRequest, RequestGroup
from exactlog.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from exactlog.core.record.batch_builder import NewRecord, build_batch
from tests.http.support import with_client
from tests.support.raw_shares import REJECT, ShareMember, alter_share_offsets
from tests.support.waiting import wait_until

LETTER_TOPIC = "errors.deadletterqueue.topic.name"
COPY = "errors.deadletterqueue.copy.record.enable"
ENABLE = "errors.deadletterqueue.group.enable"


def settings_request(name, settings, *, resource_type=32):
    """Set keys of a group, or with the type 2 of a topic. None unsets a key."""
    configs = tuple(
        AlterableConfig(name=key, config_operation=int(value is None), value=None if value is None else str(value))
        for key, value in settings.items()
    )
    resource = AlterConfigsResource(resource_type=resource_type, resource_name=name, configs=configs)
    return IncrementalAlterConfigsRequest(resources=(resource,))


def configure(raw, name, settings, **options):
    """Return the error code of a `settings_request`."""
    return raw.ask(settings_request(name, settings, **options), 1).responses[0].error_code


class JobQueue(ShareMember):
    """The group starts at offset 0, retries immediately and copies its failed jobs, unless `settings` say otherwise."""

    def __init__(self, broker, raw, settings=None, *, topic=None):
        super().__init__(raw, topic or raw.create_topic(retention_ms=-1))
        self.broker = broker
        self.letter_topic = raw.create_topic(f"dlq.{self.topic.name}", errors_deadletterqueue_group_enable="true")
        self.configure(
            {LETTER_TOPIC: self.letter_topic.name, COPY: "true", "share.retry.backoff.ms": 0, **(settings or {})}
        )
        assert raw.ask(alter_share_offsets(self.group, self.topic, 0), 0).error_code == 0

    def configure(self, settings):
        assert configure(self.raw, self.group, settings) == 0

    def add(self, *values, headers=(("trace", b"7"),), **options):
        batch = build_batch([NewRecord(value, b"key", headers, 1) for value in values], **options)
        assert self.raw.produce(self.topic, batch).error_code == 0

    def recreate_topic(self):
        assert (
            self.raw.ask(DeleteTopicsRequest(topic_names=(self.topic.name,), timeout_ms=30_000), 5)
            .responses[0]
            .error_code
            == 0
        )
        super().__init__(self.raw, self.raw.create_topic(self.topic.name, retention_ms=-1), group=self.group)
        assert self.raw.ask(alter_share_offsets(self.group, self.topic, 0), 0).error_code == 0

    def reject_all(self):
        assert self.acknowledge(*[(first, last, REJECT) for first, last, _ in self.fetch()]) == 0

    def fail(self, *values, **options):
        """Add jobs, reject all waiting ones, and wait for their dead letters."""
        self.add(*values, **options)
        self.reject_all()
        self.wait_for_letters()

    def details(self):
        request = DescribeShareGroupOffsetsRequest(
            groups=(RequestGroup(group_id=self.group, topics=None),), wants_details=True
        )
        return self.raw.ask(request, 1).groups[0].topics[0].partitions[0].details

    def wait_for_letters(self):
        wait_until(lambda: self.details().waiting == 0)

    def wait_until_blocked(self):
        wait_until(lambda: self.broker.metrics()["exactlog_share_dead_letters_blocked"] == 1)

    def retry_letters(self):
        self.broker.clock.advance_ms(1_000)
        self.wait_for_letters()

    def letters(self):
        return self.broker.records(self.letter_topic.name)

    def dead_offsets(self):
        return [decode_dead_letter(record).offset for record in self.letters()]

    def jobs(self):
        return [record.value for record in self.broker.records(self.topic.name)]


def current_sources(broker, partition, offset):
    """Return the sources that the group `billing` would now write into the letter of an order."""
    committed = with_client(broker.bootstrap_servers, lambda client: client.list_committed_offsets("billing"))
    if (found := committed.get(("orders", partition))) is None:
        return []
    current = decode_metadata(found.offset, found.metadata, cluster_id=None).current_pass
    return [Source(current.id, None, "orders", partition, offset)]


def add_processor_letter(broker, letter_topic, value, *, group="billing", topic="orders", partition=0, sources=()):
    """Write the letter that a Processor writes for a record at offset 0."""
    headers = processor_letter_headers(
        [], group_id=group, topic=topic, partition=partition, offset=0, message="Error", sources=sources
    )
    broker.produce(letter_topic, value, key="key", headers=dict(headers))
