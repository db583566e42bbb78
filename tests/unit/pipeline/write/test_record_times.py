"""The timestamps of written rows: their column in a typed write, and the warning about expired ones."""

import re
import shlex
from datetime import UTC, date, datetime, timedelta

import pyarrow as pa
import pytest

from exactlog.cli.main import main
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.pipeline.write.batch_record import BatchId
from exactlog.pipeline.write.encode import InvalidRowError
from exactlog.pipeline.write.record_input import record_columns
from exactlog.pipeline.write.sink_transaction import begin, commit
from exactlog.pipeline.write.task_writer import write_rows
from exactlog.pipeline.write.write_options import InvalidColumnsError, WriteOptions, check_columns, parse_write_options
from exactlog.testing import Broker
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.denying_authorizer import DenyingAuthorizer, broker_with

TYPED = parse_write_options({"bootstrap": "127.0.0.1:1", "topic": "t", "timestampColumn": "at"})
DAY = datetime(2024, 2, 29, tzinfo=UTC)


def typed(cells):
    (records,) = record_columns([pa.record_batch({"id": range(len(cells)), "at": cells})], TYPED)
    return records


@pytest.mark.parametrize(
    "cell", [DAY, DAY.replace(tzinfo=None), date(2024, 2, 29), "2024-02-29", "2024-02-29T01:00:00+01:00"]
)
def test_timestamp_column_gives_the_time_and_stays_in_the_value(cell):
    (record,) = typed([cell]).to_pylist()

    assert record["timestamp"] == DAY
    assert record["value"].startswith(b'{"id":0,"at":"2024-02-29')


@pytest.mark.parametrize("cells", [[DAY, None], [DAY, DAY.replace(year=1968)], ["2024-02-29", "2023-02-29"]])
def test_row_without_a_usable_time_is_named(cells):
    with pytest.raises(InvalidRowError, match='"id":1,'):
        typed(cells)


@pytest.mark.parametrize("column", [("time", "timestamp"), ("at", "bigint")])
def test_missing_or_numeric_timestamp_column_is_rejected(column):
    with pytest.raises(InvalidColumnsError):
        check_columns([column], TYPED)


def backfill(broker, ages_in_days):
    """Write these rows from each of two tasks, and return the warnings."""
    options = WriteOptions(bootstrap=broker.bootstrap_servers, topic="t")
    transaction = begin(options, "backfill")
    outcomes = []
    for task in range(2):
        times = [datetime.now(UTC) - timedelta(days=age) for age in ages_in_days]
        rows = pa.RecordBatch.from_pylist([{"value": b"", "partition": task, "timestamp": at} for at in times])
        outcomes.append(write_rows(options, transaction, BatchId(None, None), [rows], spread_from=0))
    warnings = []
    commit(options, outcomes, warn=warnings.append)
    return warnings


def test_rows_past_retention_get_one_warning_whose_command_keeps_them():
    with Broker(config=KAFKA_EXPIRY | {"in.memory": True}) as broker:
        broker.create_topic("t", 2)
        (warning,) = backfill(broker, [30, 8, 6])

        assert warning.startswith("4 row(s) ")
        assert main(shlex.split(re.search("`exactlog (.*)`", warning)[1])) == 0
        broker.clock.advance_ms(30 * 86_400_000)
        assert len(broker.records("t", 6)) == 6


@pytest.mark.parametrize("config", [{"retention.ms": -1}, {"message.timestamp.type": "LogAppendTime"}])
def test_old_rows_that_the_topic_keeps_get_no_warning(config):
    with Broker(config=KAFKA_EXPIRY | {"in.memory": True}) as broker:
        broker.create_topic("t", 2, config)

        assert backfill(broker, [30]) == []


def test_old_rows_get_no_warning_and_stay_under_the_default_settings():
    with Broker(config={"in.memory": True}) as broker:
        broker.create_topic("t", 2)

        assert backfill(broker, [30]) == []
        broker.clock.advance_ms(30 * 86_400_000)
        assert len(broker.records("t", 2)) == 2


def test_old_rows_are_reported_as_unchecked_if_the_settings_are_hidden():
    authorizer = DenyingAuthorizer()
    with broker_with(authorizer) as broker:
        broker.create_topic("t", 2)
        authorizer.deny(Operation.DESCRIBE_CONFIGS, ResourceType.TOPIC)

        (warning,) = backfill(broker, [30, 6])

    assert " 2 row(s) " in warning
    assert "needs describe-configs" in warning


def test_write_with_a_timestamp_column_creates_a_topic_that_keeps_old_rows():
    with Broker(config=KAFKA_EXPIRY | {"in.memory": True, "num.partitions": 2}) as broker:
        begin(parse_write_options({"bootstrap": broker.bootstrap_servers, "topic": "t", "timestampColumn": "at"}), "a")

        assert backfill(broker, [30]) == []
