"""`unwrap=journal` returns the events that a subscription delivers.

Seeded histories with conflicts, transactions, deletes, purges and erasures are read from a broker, a directory and a
backup.
"""

import json
import random
import re
from contextlib import suppress
from dataclasses import dataclass

import pyarrow as pa
import pydantic
import pytest
from confluent_kafka import Producer
from eventsourcing.application import Application
from eventsourcing.domain import Aggregate, event
from eventsourcing.persistence import Tracking

from exactlog.backup import create_backup
from exactlog.cli.main import main
from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.partition_outcomes import PartitionOutcomes
from exactlog.core.model.errors import DecodeError
from exactlog.journal import Conflict, Envelope, HeadLost, Journals
from exactlog.pipeline import InvalidOptionError, read_arrow
from exactlog.pipeline.read.batch_scan import BatchScan
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.row_layout import RowLayout, default_schema
from exactlog.pipeline.typed.ddl import parse_fields
from exactlog.testing import Broker
from tests.support.event_journals import append, purge
from tests.support.memory_peak import allocated_bytes

TOPIC = "accounts"
ROWS = "exactlog.pipeline.read.journal_rows"


@pytest.fixture
def broker():
    with Broker() as running:
        yield running


@pytest.fixture
def journals(broker):
    with Journals.open_sync(broker.bootstrap_servers) as opened:
        yield opened


def read(*columns, topics=(TOPIC,), **arguments):
    rows = read_arrow(topics=topics, unwrap="journal", columns=columns, **arguments).read_all()
    return [tuple(row.values()) for row in rows.to_pylist()]


def write_action(broker, action):
    record = encode_action(action.key, action.action, timestamp_ms=0)
    broker.produce(TOPIC, record.value, key=record.key, headers=record.headers)


def next_moment(broker):
    """Return a time after all earlier writes and before all later ones."""
    broker.clock.advance_ms(10)
    moment = broker.clock.now_ms()
    broker.clock.advance_ms(10)
    return moment


def trim(broker, topic, offset):
    assert main(["-b", broker.bootstrap_servers, "topic", "trim", topic, "--to", str(offset), "--yes"]) == 0


def write_history(writers, choices, steps):
    for step in steps:
        journals = choices.choice(writers)
        journal = journals[TOPIC, choices.choice(["ann", "ben", "$eur/usd"])]
        number = choices.randint(1, 4)
        with suppress(Conflict):
            match choices.randrange(14):
                case 0:
                    journal.purge()
                case 1:
                    journal.purge(expect=number)
                case 2:
                    journal.delete(number)
                case 3 if journal.pointer():
                    journal.erase()
                case 4 if last := journal.pointer():
                    journal.erase(to=min(number, last))
                case 5:
                    journal.append([{"cents": step}], number)
                case 6 | 7:
                    with journals.transaction() as transaction:
                        transaction.append(journals[TOPIC, "ledger"], [{"cents": step}], event_ids=[str(step)])
                        transaction.append(journal, [{"cents": -step}], *choices.choice([(), (number,)]))
                case _:
                    journal.append([Envelope({"cents": step}, tags={"b", "a"}), {"cents": -step}])


def subscribed(journals):
    found = [(each.key_id, each.record) for each in journals.subscribe(TOPIC, follow=False)]
    return [(name, r.seq_nr, r.event["cents"], sorted(r.tags), r.event_id, r.offset) for name, r in found]


@pytest.mark.sample(2)
@pytest.mark.parametrize("seed", range(20))
def test_events_equal_a_subscription_from_a_broker_a_directory_and_a_backup(tmp_path, monkeypatch, seed):
    if seed % 2:
        monkeypatch.setattr(f"{ROWS}.ROWS_MAX", 3)
    columns = ("journal_id", "seq_nr", "cents", "tags", "event_id", "offset")
    choices = random.Random(seed)
    with (
        Broker(tmp_path / "data", config={"flush.mode": "none"}) as broker,
        Journals.open_sync(broker.bootstrap_servers) as first,
        Journals.open_sync(broker.bootstrap_servers) as second,
    ):
        first[TOPIC, "ledger"].append([{"cents": 0}])
        for steps in (range(20), range(20, 40)):
            write_history([first, second], choices, steps)
            expected = subscribed(first)
            assert read(*columns, bootstrap=broker.bootstrap_servers) == expected
    create_backup(tmp_path / "backup", tmp_path / "data")

    assert read(*columns, path=tmp_path / "data") == expected
    assert read(*columns, path=tmp_path / "backup") == expected


def test_overlapping_append_gives_only_its_new_events_and_other_records_give_none(broker):
    broker.produce(TOPIC, "a test of the connection")
    for action in (append(1, 1, 2), append(2, 2, 3), append(3, 3)):
        write_action(broker, action)

    assert read("seq_nr", "value", path=broker.data_dir) == [(1, b"1@1"), (2, b"2@1"), (3, b"3@2")]


def test_past_read_has_purged_events_and_a_range_of_times_has_no_lost_append(broker):
    write_action(broker, append(0, 1))
    since = next_moment(broker)
    write_action(broker, append(1, 1))
    write_action(broker, append(2, 2))
    before_purge = next_moment(broker)
    write_action(broker, purge(3))

    assert read("offset", path=broker.data_dir) == []
    assert read("offset", path=broker.data_dir, timestamp_as_of=before_purge) == [(0,), (2,)]
    assert read("offset", path=broker.data_dir, timestamp_as_of=before_purge, since=since) == [(2,)]


def test_past_read_lacks_the_events_that_were_erased_since(broker, journals):
    for name in ("ann", "ben"):
        journals[TOPIC, name].append([name])
    before_erasure = next_moment(broker)
    journals[TOPIC, "ann"].erase()

    assert read("value", path=broker.data_dir, timestamp_as_of=before_erasure) == [(b"ben",)]


def test_past_read_leaves_out_an_append_whose_outcome_awaited_an_open_transaction(broker, journals):
    journals[TOPIC, "ben"].append(["before"])
    winner = append(1, 1)
    record = encode_action(winner.key, winner.action, timestamp_ms=0)
    with Producer({**broker.client_config(), "transactional.id": "winner"}) as producer:
        producer.init_transactions()
        producer.begin_transaction()
        producer.produce(TOPIC, record.value, record.key, headers=list(record.headers))
        producer.flush()
        write_action(broker, append(2, 1))
        write_action(broker, append(3, 1, key=JournalKey(TOPIC, "eve")))
        while_open = next_moment(broker)
        producer.commit_transaction()

    assert read("value", path=broker.data_dir, timestamp_as_of=while_open) == [(b"before",), (b"1@3",)]
    assert read("value", path=broker.data_dir) == [(b"before",), (b"1@1",), (b"1@3",)]


def test_partition_is_one_task_so_that_a_later_purge_is_seen(broker):
    for action in (append(0, 1), purge(1), append(2, 1)):
        write_action(broker, action)
    options = parse_read_options({"path": str(broker.data_dir), "unwrap": "journal", "minPartitions": "3"})
    scan = BatchScan(RowLayout(pa.schema(parse_fields(default_schema(options))), options), options)

    assert [batch["offset"].to_pylist() for batch in scan.read(scan.plan())] == [[2]]


def test_purged_event_does_not_decide_a_type(broker, journals):
    journals[TOPIC, "test"].append([{"cents": "free", "seq_nr": 3}])
    journals[TOPIC, "test"].purge()
    journals[TOPIC, "ann"].append([{"cents": 900}])

    for where in ({"path": broker.data_dir}, {"bootstrap": broker.bootstrap_servers}):
        assert read("cents", "seq_nr", **where) == [(900, 1)]


def test_lost_append_does_not_decide_a_type(broker, journals):
    journals[TOPIC, "ann"].append([{"cents": 900}])
    (won,) = broker.records(TOPIC)
    broker.produce(TOPIC, won.value.replace(b"900", b'"free"'), key=won.key, headers=won.headers)

    assert read("cents", path=broker.data_dir) == [(900,)]


@dataclass
class Paid:
    __revision__ = 2
    __upcasters__ = {1: dict}  # noqa: RUF012  an annotation would make it a field
    type: str


class Noted(pydantic.BaseModel):
    note: str = "none"


def test_own_members_of_an_event_do_not_become_columns(broker, journals):
    events = [Paid("card"), Noted(), ["exactlog.revision"]]
    journals[TOPIC, "ann"].append(events, metadata={"by": "web"}, headers={"trace": "7"})

    rows = read_arrow(path=broker.data_dir, unwrap="journal").read_all().to_pylist()

    assert [(row["value"], row["class_revision"]) for row in rows[:2]] == [
        ({"type": "card", "_type": "Paid", "note": None}, 2),
        ({"type": "Noted", "_type": None, "note": "none"}, 1),
    ]
    assert [row["_corrupt_record"] for row in rows] == [None, None, b'["exactlog.revision"]']
    assert (json.loads(rows[0]["metadata"]), rows[0]["headers"]) == ({"by": "web"}, [{"name": "trace", "value": b"7"}])


class Account(Aggregate):
    @event("Deposited")
    def deposit(self, cents):
        self.last = cents


def test_events_of_eventsourcing_appear_once(broker):
    settings = {"EXACTLOG_URL": broker.bootstrap_servers, "EXACTLOG_TOPIC": TOPIC, "IS_SNAPSHOTTING_ENABLED": "y"}
    account = Account()
    account.deposit(5)
    with Application(env={"PERSISTENCE_MODULE": "exactlog.journal.eventsourcing", **settings}) as application:
        application.save(account)
        application.take_snapshot(account.id)
        application.factory.tracking_recorder().insert_tracking(Tracking("upstream", 7))

    assert read("journal_id", "cents", path=broker.data_dir) == [(str(account.id), None), (str(account.id), 5)]


def test_plain_topic_is_read_as_usual_even_if_trimmed(broker, journals, caplog):
    journals[TOPIC, "ann"].append([{"cents": 1}])
    for cents in (2, 3):
        broker.produce("fees", {"cents": cents})
    trim(broker, "fees", 1)
    both = {"topics": [TOPIC, "fees"], "bootstrap": broker.bootstrap_servers}

    assert read("journal_id", "cents", **both) == [("ann", 1), (None, 3)]
    assert "fees" not in caplog.text

    trim(broker, "fees", 2)
    assert read("journal_id", "cents", **both) == [("ann", 1)]
    assert "all records of topic fees were deleted" in caplog.text


@pytest.mark.parametrize("offset", [1, 2])
def test_trimmed_topic_is_rejected_even_if_a_loss_is_accepted(broker, offset):
    for action in (append(0, 1), append(1, 1)):
        write_action(broker, action)
    arguments = {"bootstrap": broker.bootstrap_servers, "unwrap": "journal", "fail_on_data_loss": False}
    planned = read_arrow(**arguments)
    trim(broker, TOPIC, offset)

    with pytest.raises(HeadLost):
        planned.read_all()
    with pytest.raises(HeadLost) as caught:
        read_arrow(**arguments)
    assert "export-journals" in caught.value.hint


@pytest.mark.parametrize("header", ["{", '{"append":{"range":{"from":1,"to":1},"payloadType":"json"}}'])
def test_malformed_action_fails_the_read_unless_a_loss_is_accepted(broker, caplog, header):
    write_action(broker, append(0, 1))
    broker.produce(TOPIC, "no events", key="ben", headers={"journal.action": header})

    with pytest.raises(DecodeError, match="offset 1"):
        read("offset", path=broker.data_dir)
    assert read("offset", path=broker.data_dir, fail_on_data_loss=False) == [(0,)]
    assert "offset 1" in caplog.text


@pytest.mark.parametrize(
    ("options", "is_stream", "advice"),
    [
        ({}, True, "outbox"),
        ({"isolation": "read_uncommitted"}, False, "isolation"),
        ({"includeControl": "true"}, False, "includeControl"),
        ({"valueSchema": "registry"}, False, "register_tables"),
    ],
)
def test_unsupported_read_is_rejected_with_advice(options, is_stream, advice):
    with pytest.raises(InvalidOptionError) as caught:
        default_schema(parse_read_options({"path": "data", "unwrap": "journal", **options}, is_stream=is_stream))

    assert advice in caught.value.hint


@pytest.mark.own_process
def test_outcomes_need_no_memory_for_appends_that_took_effect():
    def peak(count):
        records = [append(offset, offset + 1) for offset in range(count)]
        return allocated_bytes(lambda: PartitionOutcomes(records))

    assert peak(3_000) < peak(300) + 10_000


def test_large_events_end_a_batch_before_its_row_limit(broker, journals):
    for _ in range(10):
        journals[TOPIC, "ann"].append([bytes(1_000_000)])

    batches = read_arrow(path=broker.data_dir, unwrap="journal", schema="unused INT", columns=["seq_nr"])

    assert list(map(len, batches)) == [9, 1]


@pytest.mark.parametrize(
    ("arguments", "renamed"),
    [
        ({"flatten": True}, ["_event_id"]),
        ({"flatten": True, "schema": "journal_id string, cents int"}, ["_journal_id"]),
        ({"flatten": True, "schema": "event_id string, cents int"}, []),
        ({"flatten": True, "columns": ["cents"]}, []),
        ({}, []),
    ],
)
def test_field_that_takes_the_name_of_a_journals_column_is_reported(broker, journals, caplog, arguments, renamed):
    journals[TOPIC, "ada"].append([{"cents": 1, "event_id": "concert"}])

    read_arrow(bootstrap=broker.bootstrap_servers, topics=[TOPIC], unwrap="journal", **arguments).read_all()

    assert re.findall(r"The journal's own column is (\w+)", caplog.text) == renamed
