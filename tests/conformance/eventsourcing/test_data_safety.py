"""Recorders reject events that cannot be read back, survive an expired transactional id, and handle a fork."""

import asyncio
import os
import signal
from uuid import uuid4

import pytest
from eventsourcing.application import Application
from eventsourcing.domain import Aggregate
from eventsourcing.persistence import DatabaseError, DataError, InterfaceError, StoredEvent

from exactlog.client import connect
from exactlog.journal import Journals
from exactlog.testing import Broker
from tests.support.broker_fixtures import CHECKS_REPLICAS, KAFKA_EXPIRY
from tests.support.waiting import async_wait_until


@pytest.fixture(scope="module")
def own_broker():
    with Broker(config={"in.memory": True, **CHECKS_REPLICAS, **KAFKA_EXPIRY}) as broker:
        yield broker


@pytest.fixture
def env(own_broker):
    return {
        "PERSISTENCE_MODULE": "exactlog.journal.eventsourcing",
        "EXACTLOG_URL": f"kafka://{own_broker.bootstrap_servers}",
        "EXACTLOG_TOPIC": f"application-{uuid4()}",
    }


@pytest.fixture
def application(env):
    application = Application(env=env)
    yield application
    application.close()


@pytest.mark.parametrize("field", [{"state": "text"}, {"topic": None}, {"originator_version": "1"}])
def test_event_of_wrong_type_is_rejected(application, field):
    fields = {"originator_id": uuid4(), "originator_version": 1, "topic": "topic", "state": b"state"} | field

    with pytest.raises(DataError):
        application.recorder.insert_events([StoredEvent(**fields)])
    assert application.recorder.max_notification_id() is None


def test_copy_warns_of_deleted_events_only_outside_an_application(application, env, tmp_path, caplog):
    application.save(Aggregate())
    topic = env["EXACTLOG_TOPIC"]
    with Journals.open_sync(env["EXACTLOG_URL"], store=f"sqlite:///{tmp_path}/store.db") as journals:
        journals.copy(topic, f"{topic}-copy")
        assert "deleted events" not in caplog.text

        journals[f"{topic}-plain", "ann"].append([1, 2])
        journals[f"{topic}-plain", "ann"].delete(1)
        journals.copy(f"{topic}-plain", f"{topic}-plain-copy")
        assert "deleted events" in caplog.text


def test_replication_factor_is_used_for_the_new_topic(env):
    with pytest.raises(DatabaseError, match="INVALID_REPLICATION_FACTOR"):
        Application(env=env | {"EXACTLOG_REPLICATION_FACTOR": "3"})


async def wait_until_ids_expired(broker):
    async with connect(f"kafka://{broker.bootstrap_servers}") as client:

        async def are_expired():
            return not await client.list_transactions()

        await async_wait_until(are_expired)


@pytest.mark.sample(1)
@pytest.mark.quick
@pytest.mark.slow
@pytest.mark.parametrize("named", [{}, {"EXACTLOG_TRANSACTIONAL_ID": "single-instance"}])
def test_first_save_after_transactional_id_expired_succeeds(own_broker, env, named):
    application = Application(env=env | named)
    application.save(Aggregate())
    own_broker.clock.advance_ms(8 * 86_400_000)
    asyncio.run(wait_until_ids_expired(own_broker))

    application.save(Aggregate())
    assert application.recorder.max_notification_id() == 2
    application.close()


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_forked_child_cannot_use_inherited_application_but_can_create_one(application, env):
    application.save(Aggregate())
    if (child := os.fork()) == 0:
        status = 1
        try:
            signal.alarm(60)
            with pytest.raises(InterfaceError):
                application.save(Aggregate())
            application.close()
            Application(env=env).save(Aggregate())
            status = 0
        finally:
            os._exit(status)

    assert os.waitpid(child, 0)[1] == 0
    application.save(Aggregate())
    assert application.recorder.max_notification_id() == 3
