"""A refill after the group's topics have changed since the backup, and the repeated check of the database."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

import pytest

from exactlog.client import TopicPartition
from exactlog.eos import DataLossError, LogChangedError
from exactlog.eos.processing.positions import database_check
from exactlog.eos.processing.sql.progress import SqlProgress
from tests.conformance.eos import processors, test_refill
from tests.conformance.eos.processors import processor
from tests.conformance.eos.test_refill import LETTERS, TEN, RestorableBooks, order, redrive, sent
from tests.http.support import with_client
from tests.support.waiting import TIMEOUT_S, wait_until

pytestmark = pytest.mark.xdist_group("kafka")

broker = processors.broker
books = test_refill.books


def delete_topic(broker, topic):
    with_client(broker.bootstrap_servers, lambda client: client.delete_topic(topic))


def refill_warnings(caplog):
    return [each.getMessage() for each in caplog.records if each.levelname == "WARNING" and "refill" in each.msg]


@contextmanager
def running(*workers, **options):
    with ThreadPoolExecutor() as threads:
        try:
            yield [threads.submit(each.run, **options) for each in workers]
        finally:
            for each in workers:
                each.stop()


@pytest.fixture
def frequent_checks(monkeypatch):
    """Shorten the interval, and return the label of the database of each check."""
    checks = []
    read_all = SqlProgress.read_all

    def counted(self, **options):
        checks.append(self.label)
        return read_all(self, **options)

    monkeypatch.setattr(database_check, "INTERVAL_S", 0.05)
    monkeypatch.setattr(SqlProgress, "read_all", counted)
    return checks


def test_deleted_letter_topic_stops_a_refill_and_the_hint_gives_each_row_once(broker, books):
    books.run(broker, **LETTERS)
    books.back_up()
    books.failing = {6}
    order(broker, *TEN[5:])
    books.run(broker, **LETTERS)
    shutil.copy(books.path, f"{books.path}.newer")
    with_client(broker.bootstrap_servers, redrive)
    books.failing = ()
    books.run(broker, **LETTERS)
    delete_topic(broker, "failed")
    books.restore()

    with pytest.raises(DataLossError, match="dead-letter topic failed was deleted") as caught:
        books.run(broker, refill=True, **LETTERS)
    assert books.calls == []

    assert "from after that topic's last letter, and call run(refill=True, accept_loss=True)" in caught.value.hint
    shutil.copy(f"{books.path}.newer", f"{books.path}.backup")
    books.restore()
    books.run(broker, refill=True, accept_loss=True, **LETTERS)
    assert books.rows() == sent(broker) == TEN


@pytest.mark.slow
@pytest.mark.parametrize("later", [{}, {"dead_letter_topic": "rejected"}], ids=["removed", "renamed"])
def test_refill_reads_the_letter_topic_that_the_backup_names(broker, books, later):
    books.failing = {6}
    books.lose_five_orders(broker, **LETTERS)

    books.run(broker, refill=True, **later)

    assert books.rows() == sent(broker) == [*TEN[:6], 7, 8, 9]


@pytest.mark.slow
def test_letter_topic_that_was_deleted_before_the_backup_neither_stops_nor_warns(broker, books, caplog):
    books.run(broker, **LETTERS)
    delete_topic(broker, "failed")
    books.lose_five_orders(broker, **LETTERS)

    books.run(broker, refill=True, **LETTERS)

    assert (books.rows(), refill_warnings(caplog)) == (TEN, [])


@pytest.mark.slow
def test_refill_warns_if_the_backup_names_no_letter_topic(broker, books, caplog):
    books.lose_five_orders(broker)

    books.run(broker, refill=True, **LETTERS)

    [warning] = refill_warnings(caplog)
    assert "cannot know whether failed was deleted" in warning
    assert books.rows() == TEN


@pytest.mark.slow
@pytest.mark.parametrize("refill", [True, False])
def test_topic_that_left_the_list_is_reported_and_the_advice_writes_its_rows(broker, books, caplog, refill):
    broker.create_topic("payments")
    books.lose_five_orders(broker)

    books.run(broker, refill=refill, topics=["payments"])
    [warning] = refill_warnings(caplog)
    assert "records of topic orders" in warning

    assert "add it and call run(refill=True)" in warning
    books.run(broker, refill=True, topics=["payments", "orders"])
    assert books.rows() == sent(broker) == TEN


@pytest.mark.slow
def test_refill_warns_of_a_topic_that_was_deleted(broker, books, caplog):
    broker.create_topic("payments")
    books.lose_five_orders(broker, topics=["orders", "payments"])
    delete_topic(broker, "payments")

    books.run(broker, refill=True)

    [warning] = refill_warnings(caplog)
    assert "no longer has offsets in topic payments" in warning


@pytest.mark.slow
def test_topic_that_joined_at_its_end_is_reported_and_the_advice_gives_the_same_rows(broker, books, caplog):
    both = {"topics": ["orders", "refunds"]}
    broker.create_topic("refunds")
    books.run(broker)
    books.back_up()
    order(broker, 100, topic="refunds")
    end = {TopicPartition("refunds", 0): 1}
    with_client(broker.bootstrap_servers, lambda client: client.commit_offsets("billing", end))
    books.run(broker, **both)
    shutil.copy(books.path, f"{books.path}.newer")
    order(broker, 5, topic="refunds")
    books.run(broker, **both)
    books.restore()

    books.run(broker, refill=True, **both)
    [warning] = refill_warnings(caplog)
    assert "refills topic refunds from offset 0" in warning

    assert "restore a backup from after it joined, and refill again" in warning
    shutil.copy(f"{books.path}.newer", f"{books.path}.backup")
    books.restore()
    books.run(broker, refill=True, **both)
    assert (books.rows(), refill_warnings(caplog)) == (TEN[:6], [warning])


@pytest.fixture
def two_partitions(broker, books):
    broker.create_topic("payments", partitions=2)
    books.run(broker, topics=["payments"])

    def worker(its_books):
        return processor(broker, its_books.bill, topics=["payments"], database=its_books.url)

    return worker


@pytest.fixture
def staging(books, two_partitions, tmp_path):
    copy = RestorableBooks(f"sqlite:///{tmp_path}/staging.db")
    shutil.copy(books.path, copy.path)
    return copy


@pytest.mark.usefixtures("frequent_checks")
def test_worker_on_a_copy_of_the_database_stops_another_and_the_hint_gives_each_row_once(
    broker, books, staging, two_partitions
):
    with running(two_partitions(books)) as (production,), running(two_partitions(staging), refill=True):
        broker.wait_for_assignment("billing", 2)
        for partition in range(2):
            order(broker, partition, topic="payments", partition=partition)
        error = production.exception(TIMEOUT_S)
    assert isinstance(error, LogChangedError)

    assert "Stop any worker of the group that uses another database" in error.hint
    assert "such as a second environment" in error.hint
    assert "it also got their output" in error.hint
    assert "Then call run(refill=True)" in error.hint
    books.run(broker, refill=True, topics=["payments"])
    assert books.rows() == sent(broker) == [0, 1]


@pytest.mark.parametrize("is_long", [False, True])
def test_refill_of_a_copy_warns_if_the_group_commits_meanwhile(
    broker, books, tmp_path, caplog, *, monkeypatch, is_long
):
    copy = RestorableBooks(f"sqlite:///{tmp_path}/staging.db")
    books.run(broker)
    shutil.copy(books.path, copy.path)
    order(broker, 5)
    books.run(broker)
    if is_long:
        monkeypatch.setattr(database_check, "INTERVAL_S", 0)
    has_begun, may_finish = Event(), Event()

    def bill(record, transaction):
        has_begun.set()
        if is_long:
            assert refill_warnings(caplog)  # the record is retried, so the refill cannot finish before it warns
        assert may_finish.wait(TIMEOUT_S)
        return copy.bill(record, transaction)

    with ThreadPoolExecutor() as threads:
        staging = processor(broker, bill, database=copy.url, retries=100)
        run = threads.submit(staging.run, follow=False, refill=True)
        assert has_begun.wait(TIMEOUT_S)
        order(broker, 6)
        books.run(broker)
        may_finish.set()
        run.result()

    [warning] = refill_warnings(caplog)
    assert "writes to another database" in warning
    assert books.rows() == copy.rows() == sent(broker) == TEN[:7]


@pytest.mark.slow
@pytest.mark.usefixtures("frequent_checks")
def test_idle_worker_with_the_option_refills_and_warns(broker, books, caplog):
    books.run(broker)
    books.back_up()
    with running(processor(broker, books.bill, database=books.url), refill=True):
        order(broker, *TEN[5:])
        broker.wait_until_consumed("billing", "orders", timeout_s=TIMEOUT_S)
        wait_until(lambda: '"unsent":"kA=="' in "".join(books.execute("SELECT value FROM exactlog_projections")))
        books.restore()
        wait_until(lambda: books.rows() == TEN)

    assert "stop the workers that use another database" in caplog.text
    assert sent(broker) == TEN


@pytest.mark.slow
def test_workers_on_one_database_pass_every_check(broker, books, two_partitions, frequent_checks, caplog):
    with running(two_partitions(books), two_partitions(books)) as runs:
        broker.wait_for_assignment("billing", 2)
        count = 0
        while len(frequent_checks) < 40 and not any(each.done() for each in runs):
            order(broker, count, topic="payments", partition=count % 2)
            count += 1
        broker.wait_until_consumed("billing", "payments", timeout_s=TIMEOUT_S)

    assert [each.result() for each in runs] == [None, None]
    assert books.rows() == list(range(count))
    assert "database" not in caplog.text


@pytest.mark.slow
@pytest.mark.usefixtures("frequent_checks")
def test_check_that_gets_no_offsets_is_postponed_without_a_restart(broker, books, caplog):
    with running(processor(broker, books.bill, database=books.url)) as (run,):
        broker.wait_until_consumed("billing", "orders", timeout_s=TIMEOUT_S)
        fault = processors.hold(broker, "OffsetFetch")
        wait_until(lambda: "postpones the check" in caplog.text or "restarts" in caplog.text or run.done())
        fault.remove()

    assert run.result() is None
    assert "restarts" not in caplog.text
