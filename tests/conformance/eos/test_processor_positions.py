"""A processor's positions. tests/contract/positions has the changes of a log between two runs."""

import logging
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from confluent_kafka import Consumer, TopicPartition

from exactlog.cli.main import main
from exactlog.client import NewRecord
from exactlog.core.group.pass_format import GroupOffset, encode_metadata
from exactlog.core.log.positions import ReadPosition
from exactlog.eos.processing.positions import histories, starts
from exactlog.errors import DataLossError, LogChangedError
from exactlog.testing import Broker
from tests.conformance.eos import processors
from tests.conformance.eos.processors import ORDERS, copy, final_invoices, invoices, processor, reset_group, trim
from tests.contract.positions.idle_time import program_pauses_with_unread_input, running_scene
from tests.contract.positions.logs import ChangingLog
from tests.contract.positions.programs import PROGRAMS
from tests.support.waiting import TIMEOUT_S, wait_until

broker = processors.broker
start = processors.start


@pytest.fixture
def log(tmp_path):
    with closing(ChangingLog(tmp_path)) as log:
        log.create(["orders", "invoices"])
        log.broker.produce("orders", "0", key="k")
        yield log


def test_new_group_starts_at_the_oldest_record_and_logs_it(broker, caplog):
    caplog.set_level(logging.INFO, "exactlog.eos")
    trim(broker, 2)

    processor(broker, config={"auto.offset.reset": "error"}).run(follow=False)

    assert invoices(broker) == ORDERS[2:]
    assert "oldest record, offset 2" in caplog.text


def test_deletion_under_a_running_processor_stops_it_until_a_reset(broker, start):
    with broker.faults.fail("Fetch", "NOT_LEADER_OR_FOLLOWER", topic="orders"):
        running = start()
        wait_until(lambda: processors.group_offsets(broker) == {0: 0})
        trim(broker, 5)

    assert isinstance(running.exception(TIMEOUT_S), DataLossError)
    with pytest.raises(DataLossError):
        processor(broker).run(follow=False)
    reset_group(broker, 5)
    broker.produce("orders", "5")
    processor(broker).run(follow=False)
    assert invoices(broker) == [b"5"]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["recreate", "restore"])
@pytest.mark.parametrize("accept_loss", [False, True])
def test_changed_log_stops_a_running_processor_unless_accepted(log, how, accept_loss):
    change = log.back_up() if how == "restore" else lambda: log.recreate(["orders"])
    log.broker.produce("orders", "1")
    billing = processor(log.broker)
    with ThreadPoolExecutor() as threads:
        running = threads.submit(billing.run, accept_loss=accept_loss)
        try:
            assert final_invoices(log.broker) == ORDERS[:2]
            time.sleep(0.5)  # the processor becomes idle
            change()
            log.transact({"orders": [NewRecord(b"a"), NewRecord(b"b"), NewRecord(b"c")]})
            if accept_loss:
                expected = [*ORDERS[: 1 if how == "restore" else 2], b"a", b"b", b"c"]
                wait_until(lambda: invoices(log.broker) == expected, describe=lambda: invoices(log.broker))
            else:
                assert isinstance(running.exception(TIMEOUT_S), LogChangedError)
        finally:
            billing.stop()


def remove_an_unread_tombstone(log):
    log.transact({"orders": [NewRecord(None, b"k"), NewRecord(b"1", b"other")]})
    log.compact(["orders"], removes_tombstones=True)


def test_missed_tombstone_stops_a_processor_unless_it_needs_none(log):
    processor(log.broker).run(follow=False)
    remove_an_unread_tombstone(log)

    with pytest.raises(DataLossError, match=r"delete\.retention\.ms"):
        processor(log.broker).run(follow=False)
    assert invoices(log.broker) == ORDERS[:1]
    processor(log.broker, needs_tombstones=False).run(follow=False)

    assert invoices(log.broker) == ORDERS[:2]


def test_processor_that_needs_no_tombstones_still_stops_at_deleted_records(broker):
    reset_group(broker, 1)
    trim(broker, 3)

    with pytest.raises(DataLossError):
        processor(broker, needs_tombstones=False).run(follow=False)


@pytest.mark.slow
def test_tombstone_that_is_removed_under_a_running_processor_stops_it(log):
    billing = processor(log.broker)
    with ThreadPoolExecutor() as threads:
        running = threads.submit(billing.run)
        try:
            assert final_invoices(log.broker) == ORDERS[:1]
            with log.broker.faults.fail("Fetch", "NOT_LEADER_OR_FOLLOWER", topic="orders") as fault:
                wait_until(lambda: fault.hits)
                remove_an_unread_tombstone(log)
                assert isinstance(running.exception(TIMEOUT_S), DataLossError)
        finally:
            billing.stop()


@pytest.mark.slow
def test_group_that_was_reset_to_the_start_misses_no_tombstone(log):
    trim(log.broker, 1)
    remove_an_unread_tombstone(log)
    reset_group(log.broker, 1)

    processor(log.broker).run(follow=False)

    assert invoices(log.broker) == [b"1"]


def rewind(log, capsys, offset):
    """Reset the group with the command, and return its warnings."""
    arguments = ["group", "reset-offsets", "billing", "orders", "--to", str(offset), "-b", log.broker.bootstrap_servers]
    assert main(arguments) == 0
    return capsys.readouterr().err


def test_rewind_below_a_removed_tombstone_that_the_group_has_read_is_no_loss(log, capsys):
    log.transact({"orders": [NewRecord(b"1", b"kept"), NewRecord(None, b"k"), NewRecord(b"2", b"other")]})
    processor(log.broker).run(follow=False)
    log.compact(["orders"], removes_tombstones=True)

    def stop_after_one(order, transaction):
        copy(order, transaction)
        first.stop()

    assert "tombstones" not in rewind(log, capsys, 2) + rewind(log, capsys, 1)
    first = processor(log.broker, stop_after_one)
    first.run(follow=False)
    processor(log.broker).run(follow=False)

    assert invoices(log.broker) == [b"0", b"1", None, b"2", b"1", b"2"]


def test_reset_reports_that_the_old_offset_has_missed_a_tombstone(log, capsys):
    processor(log.broker).run(follow=False)
    remove_an_unread_tombstone(log)

    assert "compaction removed tombstones" in rewind(log, capsys, 1)


def test_tombstone_that_is_missed_after_a_rewind_stops_the_processor(log, capsys):
    rewind(log, capsys, 1)
    processor(log.broker).run(follow=False)
    remove_an_unread_tombstone(log)

    with pytest.raises(DataLossError, match="tombstones"):
        processor(log.broker).run(follow=False)


def test_offset_that_a_mirror_copied_with_its_metadata_is_plain(broker):
    foreign = GroupOffset(ReadPosition(3, "0" * 31 + "1", 7))
    offset = TopicPartition("orders", 0, 3, encode_metadata(foreign, cluster_id="another"))
    with closing(Consumer(broker.client_config() | {"group.id": "billing"})) as tool:
        tool.commit(offsets=[offset], asynchronous=False)

    processor(broker).run(follow=False)

    assert invoices(broker) == ORDERS[3:]


@pytest.mark.slow
def test_login_that_only_confluent_kafka_supports_still_finds_a_loss(caplog):
    caplog.set_level(logging.INFO, "exactlog.eos")
    with Broker(security=True) as broker:
        broker.create_topic("orders", config={"retention.ms": 7 * 86_400_000})
        broker.produce("orders", "0")
        processor(broker).run(follow=False)
        assert "only the ids" not in caplog.text
        billing = processor(broker, config={"ssl.cipher.suites": "HIGH"})
        broker.produce("orders", "1")
        billing.run(follow=False)
        assert "only the ids" in caplog.text
        assert invoices(broker) == ORDERS[:2]
        broker.produce("orders", "2")
        broker.clock.advance_ms(8 * 86_400_000)

        with pytest.raises(DataLossError):
            billing.run(follow=False)


@pytest.mark.slow
def test_unavailable_partition_delays_only_its_own_records(broker, start, monkeypatch):
    monkeypatch.setattr(histories, "TIMEOUT_S", 1)
    broker.create_topic("refunds")
    broker.produce("refunds", "refund")

    with broker.faults.fail("ListOffsets", "KAFKA_STORAGE_ERROR", topic="refunds"):
        running = start(topics=["orders", "refunds"])
        assert final_invoices(broker) == ORDERS
        assert "refunds-0" in running.status().waiting_for

    wait_until(lambda: invoices(broker) == [*ORDERS, b"refund"])


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_run_that_gets_no_partition_still_ends(broker, start, protocol):
    start(config={"group.protocol": protocol})
    assert final_invoices(broker) == ORDERS

    processor(broker, config={"group.protocol": protocol}).run(follow=False)

    assert invoices(broker) == ORDERS


@pytest.mark.slow
def test_contract_fails_if_a_processor_ignores_losses(tmp_path, monkeypatch):
    monkeypatch.setattr(starts.StartResolver, "_report", lambda *_: None)

    with (
        running_scene({"processor": PROGRAMS["processor"]}, tmp_path) as scene,
        pytest.raises(AssertionError, match="outcomes are wrong"),
    ):
        program_pauses_with_unread_input(scene, 8)


def test_pattern_alone_selects_topics(broker):
    processor(broker, topics=["^ord.*"]).run(follow=False)

    assert invoices(broker) == ORDERS


def test_callback_in_the_same_poll_as_an_assignment_does_not_abort_the_process(broker):
    statistics = []

    processor(broker, config={"statistics.interval.ms": 2, "stats_cb": statistics.append}).run(follow=False)

    assert statistics
    assert invoices(broker) == ORDERS
