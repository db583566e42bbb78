"""A relay continues from tables and marks of format 1, whose writer crashed after the log had committed a batch."""

import json
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import Producer

from exactlog.errors import ExactlogError
from tests.conformance.eos.outboxes import MARKS, Shop, values

STORED = json.loads(Path(__file__).with_name("outbox_1.json").read_text())


@pytest.fixture
def shop(tmp_path):
    shop = Shop(f"sqlite:///{tmp_path}/shop.db")
    with closing(shop.connect()) as db:
        db.executescript("\n".join(STORED["sqlite"]))
    return shop


def test_stored_outbox_publishes_only_its_waiting_rows_and_knows_its_ids(shop, exactlog_own_broker):
    broker = exactlog_own_broker
    broker.create_topic(MARKS, config={"cleanup.policy": "compact"})
    producer = Producer(broker.client_config() | {"transactional.id": MARKS})
    producer.init_transactions(60)
    for _, mark in STORED["marks"]:
        producer.begin_transaction()
        producer.produce(MARKS, mark, "mark")
        producer.commit_transaction(60)
    assert [[each.offset, each.value.decode()] for each in broker.records(MARKS)] == STORED["marks"]
    assert [each.key for each in shop.outbox.backlog().rejected] == [b"large"]
    assert shop.send("repeat", id="w1") == [False]

    shop.drain(broker)

    assert values(broker) == ["x" * 600, "waiting"]
    assert list(broker.records("orders")[1].headers) == [("by", b"\xff"), ("none", None)]


def test_state_of_a_later_format_is_rejected(shop, exactlog_own_broker):
    shop.execute("""UPDATE exactlog_outbox_state SET value = replace(value, '"format":1', '"format":2')""")

    with pytest.raises(ExactlogError, match="has format 2"):
        shop.drain(exactlog_own_broker)


@pytest.mark.peer
@pytest.mark.parametrize("migration", ["create_tables", "schema_sql"])
def test_old_trigger_works_until_its_owner_migrates_it(postgresql, exactlog_own_broker, caplog, migration):
    shop = Shop(postgresql.create_database())
    name = shop.url.rpartition("/")[2]
    rights = "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO PUBLIC"
    for statement in [*STORED["postgresql"], f"CREATE ROLE {name} LOGIN PASSWORD 'secret'", rights]:
        shop.execute(statement)
    limited = Shop(postgresql.url(name, user=name, password="secret"))
    limited.outbox.create_tables()
    limited.send("1")
    limited.drain(exactlog_own_broker)
    limited.send("2")

    if migration == "create_tables":
        shop.execute("CREATE SCHEMA tenant")
        Shop(f"{shop.url}?options=-csearch_path%3Dtenant,public").outbox.create_tables()
    else:
        shop.execute("; ".join(shop.outbox.schema_sql()))
    limited.drain(exactlog_own_broker)

    assert (values(exactlog_own_broker), caplog.text.count("old trigger")) == (["1", "2"], 1)
