"""The libraries accept the same forms of a broker's address, and use the same names for the same things."""

import asyncio
from functools import partial
from pathlib import Path

import pytest

from exactlog import pipeline
from exactlog.cli.main import main
from exactlog.client import connect
from exactlog.client.adapters import ClientUrlError
from exactlog.core.journal.event_journal_format import ACTION_HEADER
from exactlog.core.model.errors import ConfigError, ExactlogError
from exactlog.eos import Processor
from exactlog.journal import JournalInputError, Journals, ProjectionTransaction
from exactlog.node.log_url import AtBrokers, InDirectory, parse_log_url
from exactlog.testing import Broker
from exactlog.wal import Wal


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        running.produce("orders", "one")
        yield running


@pytest.fixture
def name(request):
    return "".join(letter if letter.isalnum() else "-" for letter in request.node.name)[-60:]


def call_client(address, method, *arguments, **keywords):
    async def call():
        async with connect(address) as client:
            return await getattr(client, method)(*arguments, **keywords)

    return asyncio.run(call())


def use_client(address, name):
    assert call_client(address, "create_topic", name).name == name


def use_wal(address, name):
    with Wal.open_sync(address, namespace="wal") as wal:
        assert wal.regions() == []


def use_journals(address, name):
    with Journals.open_sync(address) as journals:
        assert journals[name, "a"].append(["opened"]).seq_nr == 1


def use_processor(address, name):
    seen = []
    Processor(address, group=name, topics="orders", handle=lambda order, _: seen.append(order.value())).run(
        follow=False
    )
    assert seen == [b"one"]


def use_processor_settings(address, name):
    use_processor({"bootstrap.servers": address}, name)


def use_pipeline(address, name):
    assert pipeline.read_arrow(bootstrap=address, topics=["orders"]).read_all().num_rows == 1


def use_connection(address, name):
    connection = pipeline.Connection.of({"bootstrap.servers": address})
    use_client(connection.url, name)


def use_command(address, name):
    assert main(["-b", address, "topic", "describe", "orders"]) == 0


@pytest.mark.parametrize("form", ["{0}", "{0}, {0}", "kafka://{0},{0}"], ids=["address", "list", "url"])
@pytest.mark.parametrize(
    "use",
    [
        use_client,
        use_wal,
        use_journals,
        use_processor,
        use_processor_settings,
        use_pipeline,
        use_connection,
        use_command,
    ],
)
def test_entry_point_reaches_the_broker_by_each_form_of_its_address(broker, name, use, form):
    use(form.format(broker.bootstrap_servers), name)


ENTRY_POINTS = {
    "connect": ("url", connect),
    "connect settings": ("settings", partial(connect, "127.0.0.1:1")),
    "Wal.open": ("where", Wal.open),
    "Wal.open_sync": ("where", Wal.open_sync),
    "Journals": ("log", partial(use_journals, name="t")),
    "Processor": ("config", partial(use_processor, name="g")),
    "Processor settings": ("bootstrap.servers", lambda value: use_processor_settings([value], "g")),
    "Connection": ("bootstrap", pipeline.Connection),
    "read_arrow": ("bootstrap", lambda value: pipeline.read_arrow(bootstrap=value)),
    "sink": ("bootstrap", lambda value: pipeline.exactly_once_sink(bootstrap=value, topic="t", txn_app_id="a")),
    "clean_regions": ("bootstrap", lambda value: pipeline.clean_regions(None, bootstrap=value)),
    "copy_topics": ("to", lambda value: pipeline.copy_topics(None, to=value, txn_app_id="a", checkpoint="c")),
    "client partitions": ("partitions", partial(call_client, "127.0.0.1:1", "create_topic", "t")),
    "client config": ("config", partial(call_client, "127.0.0.1:1", "create_topic", "t", 1)),
    "Broker partitions": ("partitions", lambda value: Broker().create_topic("t", value)),
    "send partition": ("partition", lambda value: ProjectionTransaction().send("t", partition=value)),
    "send timestamp": ("timestamp_ms", lambda value: ProjectionTransaction().send("t", timestamp_ms=value)),
    "send headers": ("headers", lambda value: ProjectionTransaction().send("t", headers=value)),
}


@pytest.mark.parametrize("value", [90.92, ["127.0.0.1:1"], Path("data")], ids=["float", "list", "path"])
@pytest.mark.parametrize("entry_point", ENTRY_POINTS)
def test_wrong_type_is_an_error_that_names_the_argument(entry_point, value):
    argument, call = ENTRY_POINTS[entry_point]
    with pytest.raises((TypeError, ExactlogError), match=f"^{argument} must "):
        call(value)


def test_numeric_port_makes_an_address_unless_the_scheme_is_embedded():
    assert parse_log_url("kafka:9092", what="a log") == AtBrokers("kafka://kafka:9092")
    assert parse_log_url("[::1]:9092", what="a log") == AtBrokers("kafka://[::1]:9092")
    assert parse_log_url("embedded:9092", what="a log") == InDirectory(str(Path.cwd() / "9092"))


@pytest.mark.parametrize("url", ["data", "./data:1", "embeded:data", "memory:9092", "http://127.0.0.1:1"])
@pytest.mark.parametrize("use", [use_client, use_wal, use_journals, use_processor])
def test_text_that_is_not_an_address_is_rejected(use, url):
    with pytest.raises(ConfigError if use is use_processor else ClientUrlError) as rejected:
        use(url, "t")
    assert "HOST:PORT" in rejected.value.hint


def test_client_and_test_broker_create_a_topic_from_the_same_arguments(broker):
    call = partial(call_client, broker.bootstrap_servers)
    broker.create_topic("a", partitions=3, config={"retention.ms": 5})
    call("create_topic", "b", partitions=3, config={"retention.ms": 5})

    first, other = (call("describe_topic", topic) for topic in "ab")
    assert first.configs != call("describe_topic", "orders").configs
    assert (len(other.partitions), other.configs) == (3, first.configs)


@pytest.mark.parametrize("is_async", [False, True])
def test_one_handler_sends_the_same_record_in_a_processor_and_a_projection(broker, name, is_async):
    now_ms = broker.clock.now_ms() - 5

    def plain(_, transaction):
        headers = [("a", b"\xff"), ("b", "text"), ("c", None)]
        return transaction.send(name, "value", key="k", headers=headers, partition=2, timestamp_ms=now_ms)

    async def awaiting(event, transaction):
        await plain(event, transaction)

    handle = awaiting if is_async else plain
    broker.create_topic(name, partitions=4)
    Processor(broker.bootstrap_servers, group=name, topics="orders", handle=handle).run(follow=False)
    with Journals.open_sync(broker.bootstrap_servers) as journals:
        journals[f"{name}events", "a"].append(["opened"])
        journals.projection(name, f"{name}events", handle).run(follow=False)

    first, second = ((r.partition, r.timestamp_ms, r.key, r.value, r.headers) for r in broker.records(name, 2))
    assert first == second
    assert first[:4] == (2, now_ms, b"k", b"value")


def test_projection_cannot_send_the_header_of_a_journal_action():
    with pytest.raises(JournalInputError, match="reserved"):
        ProjectionTransaction().send("t", headers=[(ACTION_HEADER, b"{}")])


@pytest.mark.parametrize("database", ["shop.db", "/data/shop.db", "dbname=shop password=hunter2"])
def test_database_without_a_scheme_gets_advice_and_is_not_quoted(broker, database):
    with pytest.raises(ExactlogError, match="put sqlite:/// before") as rejected:
        Processor(broker.bootstrap_servers, group="g", topics="orders", handle=lambda _r, _t: None, database=database)
    assert database not in f"{rejected.value} {rejected.value.hint}"
