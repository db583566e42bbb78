"""The Spark copy leaves event journals to `exactlog journal copy`."""

import pytest
from confluent_kafka import Producer

from exactlog.errors import UnsupportedError
from exactlog.journal import Journals
from exactlog.pipeline.jobs.topic_copy import copy_topics
from exactlog.testing import Broker

pytestmark = pytest.mark.peer


def test_spark_copy_rejects_only_the_topic_with_journals(spark, tmp_path):
    def copy(topic):
        route = {"bootstrap": old.bootstrap_servers, "to": new.bootstrap_servers}
        return copy_topics(spark, **route, topics=[topic], txn_app_id=topic, checkpoint=tmp_path / topic)

    with Broker() as old, Broker() as new:
        producer = Producer({"bootstrap.servers": old.bootstrap_servers})
        producer.produce("plain", b"a")
        producer.produce("plain", b"b", headers={"other": b"c"})
        assert producer.flush(30) == 0
        del producer
        with Journals.open_sync(f"kafka://{old.bootstrap_servers}") as journals:
            journals["accounts", "a"].append([1])
        assert copy("plain").rows == 2
        with pytest.raises(UnsupportedError) as rejected:
            copy("accounts")
    assert "exactlog journal copy" in rejected.value.hint
