"""Dead letters and redrives give nobody access to a topic."""

import pytest

from exactlog.client import adapters
from exactlog.client.ports import ClientSettings
from exactlog.client.redrive import Redrive
from exactlog.client.redrive_plan import plan_redrive
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.testing import Broker, Security
from tests.security.support import EVERY_ACL, QUICK, USERS, acl, connected
from tests.support.job_queues import COPY, LETTER_TOPIC, JobQueue, configure, settings_request
from tests.support.raw_client import batch_of
from tests.support.raw_shares import REJECT, ShareMember, alter_share_offsets
from tests.support.waiting import wait_until

DENIED = ErrorCode.TOPIC_AUTHORIZATION_FAILED


@pytest.fixture
def queue():
    config = QUICK | {"errors.deadletterqueue.auto.create.topics.enable": True}
    security = Security(USERS, protocol="SASL_PLAINTEXT", acls=True)
    with Broker(config=config, security=security) as broker, connected(broker) as admin:
        admin.add_acls(acl("alice", "ALTER_CONFIGS", "GROUP", "*"))
        yield JobQueue(broker, admin)


def grant(queue, operation, topic):
    queue.raw.add_acls(acl("alice", operation, "TOPIC", topic))


def configure_as_alice(queue, settings):
    with connected(queue.broker, "alice") as alice:
        return configure(alice, queue.group, settings)


def check_no_letter_is_written(queue):
    queue.add(b"secret")
    queue.reject_all()
    queue.wait_until_blocked()
    assert queue.letters() == []


def test_setting_needs_write_on_the_letters_and_a_copy_needs_read_on_the_jobs(queue):
    without_copy = {LETTER_TOPIC: queue.letter_topic.name, COPY: "false"}
    grant(queue, "DESCRIBE", queue.topic.name)
    assert configure_as_alice(queue, without_copy) == DENIED
    grant(queue, "WRITE", queue.letter_topic.name)
    assert configure_as_alice(queue, without_copy) == 0
    assert configure_as_alice(queue, {COPY: "true"}) == DENIED
    grant(queue, "READ", queue.topic.name)
    assert configure_as_alice(queue, {COPY: "true"}) == 0


def test_change_of_another_setting_keeps_the_owner(queue):
    assert configure_as_alice(queue, {"share.delivery.count.limit": 3}) == 0
    queue.fail(b"job")
    assert queue.dead_offsets() == [0]


def test_topic_that_the_group_reads_later_is_copied_only_if_the_owner_may_read_it(queue):
    queue.group = "new"
    grant(queue, "WRITE", queue.letter_topic.name)
    assert configure_as_alice(queue, {LETTER_TOPIC: queue.letter_topic.name, COPY: "true"}) == 0
    queue.raw.ask(alter_share_offsets(queue.group, queue.topic, 0), 0)
    check_no_letter_is_written(queue)
    grant(queue, "READ", queue.topic.name)
    queue.retry_letters()
    assert queue.dead_offsets() == [0]


def test_revoked_write_permission_stops_the_letters(queue):
    grant(queue, "ALL", "*")
    assert configure_as_alice(queue, {COPY: "true"}) == 0
    queue.raw.delete_acls(EVERY_ACL)
    grant(queue, "READ", "*")
    check_no_letter_is_written(queue)


def test_topic_is_created_only_if_the_owner_may_create_it(queue):
    grant(queue, "READ", "*")
    grant(queue, "WRITE", "*")
    assert configure_as_alice(queue, {LETTER_TOPIC: "dlq.new"}) == 0
    check_no_letter_is_written(queue)
    grant(queue, "CREATE", "dlq.new")
    queue.retry_letters()
    assert len(queue.broker.records("dlq.new")) == 1


def test_broker_writes_the_groups_own_topic_without_permissions_and_reveals_no_record():
    security = Security(USERS, protocol="SASL_PLAINTEXT", acls=True)
    config = QUICK | {"auto.create.topics.enable": False}
    with Broker(config=config, security=security) as broker, connected(broker) as admin:
        topic = admin.create_topic("jobs")
        admin.produce(topic, batch_of(b"secret"))
        admin.add_acls(acl("alice", "READ", "GROUP", "workers"), acl("alice", "READ", "TOPIC", "jobs"))
        with connected(broker, "alice") as alice:
            worker = ShareMember(alice, topic, group="workers")
            worker.heartbeat(0)
            worker.fetch()
            assert worker.acknowledge((0, 0, REJECT)) == 0
            wait_until(lambda: worker.progress() == (1, 0))
        (letter,) = broker.records("dlq.group.workers")
        assert (letter.key, letter.value) == (None, None)


def test_copies_in_the_groups_own_topic_need_the_same_permissions(queue):
    own = f"dlq.group.{queue.group}"
    with connected(queue.broker) as admin:
        assert (
            admin.ask(settings_request(queue.group, {LETTER_TOPIC: None, COPY: None}), 1).responses[0].error_code == 0
        )
    grant(queue, "WRITE", own)
    assert configure_as_alice(queue, {COPY: "true"}) == DENIED
    grant(queue, "READ", queue.topic.name)
    assert configure_as_alice(queue, {COPY: "true"}) == 0
    queue.fail(b"job")
    queue.raw.delete_acls(EVERY_ACL)
    check_no_letter_is_written(queue)
    assert [each.value for each in queue.broker.records(own)] == [b"job"]
    assert COPY in queue.details().problem


async def test_denied_redrive_skips_no_letter(queue):
    async def redrive():
        settings = ClientSettings(properties=queue.broker.client_config("alice"))
        async with adapters.connect(f"kafka://{queue.broker.bootstrap_servers}", settings) as client:
            await Redrive(client, await plan_redrive(client, queue.group), pytest.fail).apply()

    queue.fail(b"job")
    queue.raw.add_acls(
        acl("alice", "READ", "GROUP", queue.group, prefixed=True),
        acl("alice", "WRITE", "TRANSACTIONAL_ID", queue.group, prefixed=True),
    )
    grant(queue, "READ", queue.letter_topic.name)
    for missing in ("DESCRIBE", "WRITE"):
        with pytest.raises(KafkaError) as raised:
            await redrive()
        assert raised.value.kafka_error is DENIED
        grant(queue, missing, queue.topic.name)
    await redrive()
    assert queue.jobs() == [b"job", b"job"]
