"""`exactlog group` describes, redrives and moves a share group."""

import json
from types import SimpleNamespace

import pytest

from exactlog.client.wire.transactional_producer import WireTransactionalProducer
from exactlog.core.codec.compression import Compression
from exactlog.core.model.errors import UnavailableError
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.testing import Broker
from tests.support.broker_fixtures import KAFKA_EXPIRY, NO_RETENTION
from tests.support.job_queues import COPY, ENABLE, LETTER_TOPIC, JobQueue
from tests.support.raw_admin import create_partitions, growth
from tests.support.raw_client import RawClient, batch_of
from tests.support.raw_shares import ACCEPT, REJECT, RELEASE, ShareMember
from tests.support.raw_transactions import TransactionalProducer
from tests.support.waiting import wait_until


@pytest.fixture
def exactlog_broker():
    with Broker(config=KAFKA_EXPIRY | NO_RETENTION) as broker:
        yield broker


@pytest.fixture
def queue(exactlog_broker):
    with RawClient(exactlog_broker.port) as raw:
        yield JobQueue(exactlog_broker, raw)


@pytest.fixture
def redrive(run, queue):
    return lambda *options: run("group", "redrive", queue.group, "--json", *options)


def counts(ran):
    assert ran.code == 0, ran.err
    return [ran.value[name] for name in ("resent", "expired", "skipped")]


@pytest.mark.parametrize("jobs_max", [2, 100])
@pytest.mark.parametrize("has_copies", ["true", "false"])
def test_redrive_resends_each_letter_once_with_its_key_and_own_headers(
    queue, redrive, monkeypatch, has_copies, jobs_max
):
    monkeypatch.setattr("exactlog.client.redrive.JOBS_PER_TRANSACTION_MAX", jobs_max)
    queue.configure({COPY: has_copies})
    assert counts(redrive()) == [0, 0, 0]
    queue.fail(b"a", b"b", b"c")

    assert counts(redrive("--dry-run")) == counts(redrive()) == [3, 0, 0]
    assert counts(redrive()) == [0, 0, 0]
    assert queue.jobs() == [b"a", b"b", b"c"] * 2
    assert {(each.key, each.headers) for each in queue.broker.records(queue.topic.name)} == {
        (b"key", (("trace", b"7"),))
    }
    queue.fail(b"d")  # the three fail again
    assert counts(redrive()) == [4, 0, 0]


@pytest.mark.parametrize("has_copies", ["true", "false"])
def test_redrive_does_not_resend_a_journal_action(queue, redrive, has_copies):
    queue.configure({COPY: has_copies})
    queue.fail(b"purge", headers=(("journal.action", b'{"purge":{}}'),))

    assert all("invalid-config" in redrive().err for _ in range(2))
    assert queue.jobs() == [b"purge"]


def test_interrupted_redrive_continues_after_its_last_transaction(queue, redrive, monkeypatch):
    produce = WireTransactionalProducer.produce

    async def fail_after_b(self, topic, records, **options):
        await produce(self, topic, records, **options)
        if records[0].value == b"b":
            raise UnavailableError("the connection was lost")

    queue.fail(b"a", b"b", b"c")
    with monkeypatch.context() as patch:
        patch.setattr("exactlog.client.redrive.JOBS_PER_TRANSACTION_MAX", 1)
        patch.setattr(WireTransactionalProducer, "produce", fail_after_b)
        assert redrive().error["code"] == "partly-done"
    assert counts(redrive()) == [2, 0, 0]
    assert queue.jobs() == [b"a", b"b", b"c"] * 2


@pytest.mark.parametrize("is_aborted", [False, True])
def test_interrupted_redrive_is_reported_if_the_group_reads_aborted_jobs(queue, redrive, is_aborted):
    queue.fail(b"job")
    interrupted = TransactionalProducer(queue.raw, f"{queue.group}.exactlog-redrive")
    interrupted.init()
    interrupted.produce((queue.topic, 0, b"job"))
    if is_aborted:
        interrupted.end(False)
    queue.configure({"share.isolation.level": "read_committed"})
    assert redrive("--dry-run").err == ""
    queue.configure({"share.isolation.level": "read_uncommitted"})
    assert "twice" in redrive("--dry-run").err
    assert "twice" in redrive().err
    assert redrive().err == ""


def test_redrive_takes_no_job_from_a_recreated_topic_for_an_old_letter(queue, redrive):
    queue.fail(b"copied")
    queue.configure({COPY: "false"})
    queue.fail(b"old")
    queue.recreate_topic()
    queue.fail(b"a", b"b")
    assert counts(redrive()) == [3, 1, 0]
    assert queue.jobs() == [b"a", b"b", b"copied", b"a", b"b"]


def test_redrive_keeps_the_letters_until_the_group_reads_its_recreated_topic(run, queue, redrive):
    queue.fail(b"job")
    run("topic", "delete", queue.topic.name, "--yes")
    queue.broker.create_topic(queue.topic.name)
    assert counts(redrive()) == [0, 0, 1]
    run("group", "reset-offsets", queue.group, queue.topic.name, "--to", "start")
    assert counts(redrive()) == [1, 0, 0]
    assert queue.jobs() == [b"job"]


def test_redrive_of_a_share_group_accepts_only_its_own_letter_topic(queue, redrive):
    assert redrive("--topic", queue.topic.name).error["code"] == "invalid-config"
    assert counts(redrive("--topic", queue.letter_topic.name)) == [0, 0, 0]


def test_redrive_remembers_its_progress_for_longer_than_offsets_are_retained(queue, redrive):
    queue.fail(b"job")
    redrive()
    queue.broker.clock.advance_ms(30 * 86_400_000)
    assert counts(redrive()) == [0, 0, 0]


def test_progress_group_explains_itself_and_can_be_reset(run, queue, redrive):
    queue.fail(b"job")
    redrive()
    reset = run("group", "reset-offsets", f"{queue.group}.exactlog-redrive", queue.letter_topic.name, "--to", "start")
    assert "dead letters" in reset.err
    assert counts(redrive()) == [1, 0, 0]


def test_redrive_reports_expired_jobs_and_expired_letters(queue, redrive):
    queue.configure({COPY: "false"})
    queue.fail(b"a", b"b", b"c")
    queue.raw.delete_records(queue.letter_topic, 1)
    queue.raw.delete_records(queue.topic, 2)
    ran = redrive()
    assert counts(ran) == [1, 1, 0]
    assert f"offsets 0 to 0 of {queue.letter_topic.name}-0" in ran.err
    assert f"offset 1 of {queue.topic.name}-0" in ran.err
    assert queue.jobs() == [b"c", b"c"]


def test_redrive_leaves_out_other_groups_other_topics_and_other_records(queue, redrive):
    queue.fail(b"job")
    queue.broker.create_topic("payments")
    headers = dict(queue.letters()[0].headers)
    for name, value in (("group", "other"), ("topic", "payments"), ("offset", "x")):
        queue.broker.produce(queue.letter_topic.name, "foreign", headers=headers | {f"__dlq.errors.{name}": value})
    assert counts(redrive()) == [1, 0, 1]
    assert (queue.jobs(), queue.broker.records("payments")) == ([b"job", b"job"], [])


def test_job_that_fits_only_compressed_gets_its_letter_and_is_resent(queue, redrive):
    queue.fail(bytes(2_000_000), compression=Compression.GZIP)
    assert counts(redrive()) == [1, 0, 0]
    assert list(map(len, queue.jobs())) == [2_000_000] * 2


def test_redrive_names_the_other_groups_of_the_topic(run, queue, redrive):
    run("group", "reset-offsets", "audit", queue.topic.name, "--to", "start")
    run("group", "reset-offsets", "unrelated", queue.letter_topic.name, "--to", "start")
    ShareMember(queue.raw, queue.topic, group="mail").heartbeat(0)
    queue.fail(b"job")
    ran = redrive("--dry-run")
    assert ran.value["other_groups"] == ["audit", "mail"]
    assert "audit, mail" in ran.err


def test_redrive_in_a_script_needs_yes_only_if_another_group_would_get_a_job(run, queue, redrive):
    run("group", "reset-offsets", "billing", queue.topic.name, "--to", "start")
    assert counts(redrive()) == [0, 0, 0]
    queue.fail(b"order")

    rejected = redrive()

    assert (rejected.code, "--yes" in rejected.err, queue.jobs()) == (2, True, [b"order"])
    assert counts(redrive("--yes")) == [1, 0, 0]
    assert counts(redrive()) == [0, 0, 0]


@pytest.mark.parametrize("is_confirmed", [True, False])
def test_redrive_on_a_terminal_asks_about_other_groups(run, queue, redrive, monkeypatch, is_confirmed):
    run("group", "reset-offsets", "billing", queue.topic.name, "--to", "start")
    queue.fail(b"order")
    terminal = SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True))
    monkeypatch.setattr("exactlog.cli.commands.group_redrive.sys", terminal)
    monkeypatch.setattr("click.confirm", lambda *_, **__: is_confirmed)

    assert (redrive().code, queue.jobs()) == ((0, [b"order"] * 2) if is_confirmed else (2, [b"order"]))


def test_fenced_redrive_says_that_it_can_be_repeated(queue, redrive):
    queue.fail(b"job")
    queue.broker.faults.fail("EndTxn", "PRODUCER_FENCED", times=1)

    assert "Repeat the redrive" in redrive().error["hint"]
    assert counts(redrive()) == [1, 0, 0]
    assert queue.jobs() == [b"job"] * 2


def test_redrive_without_a_dead_letter_topic_fails(queue, redrive):
    queue.configure({LETTER_TOPIC: ""})
    assert redrive().error["code"] == "invalid-config"


@pytest.mark.parametrize("group", ["workers", "Mail Workers/é"])
def test_redrive_finds_the_letters_of_a_group_without_settings(run, exactlog_broker, group):
    def redrive(*options):
        return run("group", "redrive", group, "--json", *options)

    def fail(value):
        exactlog_broker.produce("jobs", value)
        ((first, last, _),) = worker.fetch()
        worker.acknowledge((first, last, REJECT))
        wait_until(lambda: worker.progress()[1] == 0)

    with RawClient(exactlog_broker.port) as raw:
        worker = ShareMember(raw, raw.create_topic("jobs"), group=group)
        worker.heartbeat(0)
        assert counts(redrive()) == counts(redrive("--from", "0")) == [0, 0, 0]
        fail("a")
        assert (counts(redrive()), counts(redrive())) == ([1, 0, 0], [0, 0, 0])
        worker.acknowledge((worker.fetch()[0][0], 1, ACCEPT))
        fail("b")
        own = redrive("--dry-run").value["dead_letter_topic"]

        assert run("group", "config", group, "--no-dead-letters").code == 0
        fail("skipped")
        assert redrive().error["code"] == "invalid-config"
        assert counts(redrive("--topic", own)) == [1, 0, 0]
    assert [each.value for each in exactlog_broker.records("jobs")] == [b"a", b"a", b"b", b"skipped", b"b"]


def test_config_turns_dead_letters_off_and_on_again(run):
    def letter_topic(*options):
        ran = run("group", "config", "workers", "-o", "jsonl", *options)
        assert ran.err == ""
        return next(row["value"] for row in map(json.loads, ran.out.splitlines()) if row["name"] == LETTER_TOPIC)

    assert letter_topic() == letter_topic("-c", f"{LETTER_TOPIC}=dlq.group.workers") == "dlq.group.workers"
    assert letter_topic("--no-dead-letters") == letter_topic() == ""
    assert letter_topic("-c", f"{LETTER_TOPIC}=") == "dlq.group.workers"
    assert run("group", "config", "workers", "--no-dead-letters", "-c", f"{LETTER_TOPIC}=dlq.a").code == 2


def test_describe_counts_failures_and_partitions_that_no_worker_has_seen(run, queue):
    queue.fail(b"job")
    create_partitions(queue.raw, growth(queue.topic.name, 2))
    queue.raw.produce(queue.topic, batch_of(b"a", b"b"), partition=1)
    described = run("group", "describe", queue.group, "--json").value
    assert (described["unread"], described["rejected"], described["dead_letter_problem"]) == (2, 1, None)


def test_copy_offsets_moves_a_share_group_with_its_settings_but_never_rewinds_it(run, queue):
    values = (b"done", b"waiting", b"done too")
    queue.raw.produce(queue.topic, batch_of(*values, timestamp_ms=1))
    queue.fetch()
    queue.acknowledge((0, 2, ACCEPT, RELEASE, ACCEPT))
    with Broker() as target, RawClient(target.port) as raw:
        worker = ShareMember(raw, raw.create_topic(queue.topic.name))
        raw.produce(worker.topic, batch_of(b"older", *values, timestamp_ms=1))
        command = ("group", "copy-offsets", queue.group, "--to", target.bootstrap_servers, "--json")
        show = ("group", "config", queue.group, "--json")

        assert "will run again: 1" in run(*command, "--dry-run").err
        assert worker.progress() == (-1, -1)
        assert run(*show).out != run(*show, "-b", target.bootstrap_servers).out
        assert run(*command).code == run(*command).code == 0
        assert run(*show).out == run(*show, "-b", target.bootstrap_servers).out
        assert worker.fetch() == [(2, 3, 1)]
        worker.acknowledge((2, 3, ACCEPT))
        assert run(*command).error["code"] == "copy-differs"


def test_copy_offsets_moves_the_progress_of_redrives_with_the_letters(run, queue, redrive):
    def copy_topic(name):
        records = [
            NewRecord(each.value, each.key, each.headers, each.timestamp_ms) for each in queue.broker.records(name)
        ]
        raw.produce(raw.create_topic(name), build_batch(records))

    queue.fail(b"a")
    redrive()
    queue.fail(b"b")
    with Broker(config=NO_RETENTION) as target, RawClient(target.port) as raw:
        command = ("group", "copy-offsets", queue.group, "--to", target.bootstrap_servers)
        copy_topic(queue.topic.name)
        without_letters = run(*command)
        assert without_letters.code == 0
        assert f"{queue.group}.exactlog-redrive" in without_letters.err
        copy_topic(queue.letter_topic.name)
        run(*command, "--dry-run")
        assert counts(redrive("--dry-run", "-b", target.bootstrap_servers)) == [3, 0, 0]
        run(*command)
        assert counts(redrive("-b", target.bootstrap_servers)) == [2, 0, 0]


def test_config_warns_of_an_unusable_dead_letter_topic_before_the_group_exists(run, queue):
    queue.broker.create_topic("dlq.plain")
    names = ("dlq.missing", "dlq.plain", queue.letter_topic.name)
    results = [run("group", "config", "new", "-c", f"{LETTER_TOPIC}={name}") for name in names]
    assert [(each.code, ENABLE in each.err) for each in results] == [(0, True), (0, True), (0, False)]
