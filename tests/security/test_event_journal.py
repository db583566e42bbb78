"""Reading an event journal needs only the right to read its topic, and erasing the right to delete records."""

import pytest

from exactlog.client import ClientSettings
from exactlog.core.model.errors import KafkaError
from exactlog.journal import Journals
from exactlog.testing import Broker, Security
from tests.security.support import QUICK, USERS, acl, connected


def test_user_who_may_only_read_the_topic_reads_loads_and_subscribes():
    with Broker(config=QUICK, security=Security(USERS, acls=True)) as broker:

        def opened_by(user):
            settings = ClientSettings(properties=broker.client_config(user))
            return Journals.open_sync(f"kafka://{broker.bootstrap_servers}", client_settings=settings)

        with connected(broker) as client:
            client.add_acls(acl("alice", "READ", "TOPIC", "orders"))
        with opened_by("admin") as writers, opened_by("alice") as readers:
            writers["orders", "a"].append([5, 7])
            journal = readers["orders", "a"]

            assert [record.event for record in journal.read()] == [5, 7]
            assert (journal.pointer(), journal.latest_snapshot()) == (2, None)
            with journal.for_writing(int, lambda total, amount: total + amount) as entity:
                assert entity.state == 12
            assert [one.record.event for one in readers.subscribe("orders", follow=False)] == [5, 7]
            with pytest.raises(KafkaError):
                journal.append([1])
            assert writers["orders", "a"].append([9]).offset == 1  # the reads wrote nothing


def test_erasure_needs_the_right_to_delete_and_is_checked_before_the_purge():
    with Broker(config=QUICK, security=Security(USERS, acls=True)) as broker, connected(broker) as client:
        broker.create_topic("orders")
        for operation in ("READ", "WRITE"):
            client.add_acls(acl("alice", operation, "TOPIC", "orders"))
        settings = ClientSettings(properties=broker.client_config("alice"))
        with Journals.open_sync(f"kafka://{broker.bootstrap_servers}", client_settings=settings) as journals:
            journal = journals["orders", "a"]
            journal.append([5])
            with pytest.raises(KafkaError, match="AUTHORIZATION"):
                journal.erase()
            assert journal.pointer() == 1

            client.add_acls(acl("alice", "DELETE", "TOPIC", "orders"))
            assert journal.erase() == 1
