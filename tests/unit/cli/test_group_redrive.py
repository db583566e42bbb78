"""`exactlog group redrive` for a Processor. `test_group_queues.py` covers share groups."""

import asyncio
from functools import partial

import pytest

from exactlog.client.adapters import connect
from exactlog.core.group.share.dead_letter_format import processor_letter_headers
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.topic_kinds import SAMPLED_RECORDS
from exactlog.eos import Processor
from exactlog.testing import Broker
from tests.cluster.test_restore_procedures import last_output, procedure
from tests.http.support import commit_offset, transact, with_client
from tests.support.broker_fixtures import NO_RETENTION
from tests.support.job_queues import add_processor_letter, current_sources
from tests.support.raw_client import RawClient
from tests.unit.cli.test_group_queues import counts


@pytest.fixture
def exactlog_broker():
    with Broker(config=NO_RETENTION) as broker:
        for topic in ("orders", "refunds"):
            broker.create_topic(topic, partitions=2)
        commit_offset(broker, "billing", "orders", 0)
        yield broker


@pytest.fixture
def add_letter(exactlog_broker):
    return partial(add_processor_letter, exactlog_broker, "failed")


@pytest.fixture
def redrive(run):
    return partial(run, "group", "redrive", "billing", "--topic", "failed", "--json")


@pytest.fixture
def values(exactlog_broker):
    return lambda topic: b"".join(each.value for each in exactlog_broker.records(topic))


def test_letters_return_to_their_partitions_once(exactlog_broker, add_letter, redrive):
    add_letter("a", partition=1)
    add_letter("b", group="shipping")
    add_letter("c")

    assert counts(redrive("--dry-run")) == counts(redrive()) == [2, 0, 0]
    assert counts(redrive()) == counts(redrive("--from", "start")) == [0, 0, 0]
    assert sorted((each.partition, each.value) for each in exactlog_broker.records("orders")) == [(0, b"c"), (1, b"a")]


def test_redriven_order_is_billed_once_and_not_shipped_again(exactlog_broker, redrive, values):
    def process(group, failing=None):
        def handle(order, transaction):
            if order.value() == failing:
                raise ValueError("no price")
            transaction.send(group, order.value(), headers=order.headers())

        options = {"group": group, "topics": ["orders"], "retries": 0, "dead_letter_topic": "failed"}
        Processor(exactlog_broker.client_config(), handle=handle, **options).run(follow=False)

    for value in "ab":
        exactlog_broker.produce("orders", value, partition=0)
    process("billing", failing=b"a")

    assert counts(redrive()) == [1, 0, 0]

    process("billing")
    process("shipping")
    assert (values("billing"), values("shipping")) == (b"ba", b"ab")


def test_first_redrive_of_an_old_letter_needs_no_start(exactlog_broker, redrive):
    headers = processor_letter_headers([], group_id="billing", topic="orders", partition=0, offset=0, message="")
    with RawClient(exactlog_broker.port) as raw:
        raw.produce(raw.create_topic("failed"), build_batch([NewRecord(b"a", None, tuple(headers), 1_000)]))

    assert counts(redrive()) == [1, 0, 0]


def test_letter_topic_must_be_named_and_exist(run, redrive):
    assert "--topic" in run("group", "redrive", "billing", "--json").error["hint"]
    assert redrive().error["code"] == "not-found"


@pytest.mark.parametrize(("start", "resent"), [("1", b"bc"), ("@2200-01-01T00:00:00Z", b""), ("end", b"")])
def test_start_gives_up_the_earlier_letters(add_letter, redrive, values, start, resent):
    for value in "abc":
        add_letter(value)

    assert redrive("--from", "4").error["code"] == "invalid-config"
    assert counts(redrive("--from", "end", "--dry-run")) == [0, 0, 0]
    assert "before the start" in redrive("--from", start).err
    assert counts(redrive()) == [0, 0, 0]
    assert values("orders") == resent


def test_other_reader_of_a_source_requires_yes(exactlog_broker, add_letter, redrive, values):
    for group in ("billing", "audit"):
        commit_offset(exactlog_broker, group, "refunds", 0)
    add_letter("a")
    assert counts(redrive()) == [1, 0, 0]
    add_letter("b", topic="refunds")

    assert redrive("--dry-run").value["other_groups"] == ["audit"]
    assert (redrive().code, values("refunds")) == (2, b"")
    assert (redrive("--yes").code, values("refunds")) == (0, b"b")


def test_long_idle_readers_are_named_with_the_command_that_deletes_them(exactlog_broker, add_letter, redrive, run):
    commit_offset(exactlog_broker, "abandoned", "orders", 0)
    commit_offset(exactlog_broker, "unrelated", "refunds", 0)
    exactlog_broker.clock.advance_ms(20 * 86_400_000)
    commit_offset(exactlog_broker, "monthly", "orders", 0)
    exactlog_broker.clock.advance_ms(20 * 86_400_000)
    add_letter("a")

    ran = redrive()

    assert (ran.code, redrive("--dry-run").value["other_groups"]) == (2, ["monthly", "abandoned"])
    assert ": abandoned (40 days). " in ran.err
    assert "exactlog group delete" in ran.err
    assert run("group", "delete", "abandoned", "monthly", "--yes").code == 0
    assert counts(redrive()) == [1, 0, 0]


def test_group_of_a_sink_is_not_a_reader_but_that_of_a_stream_is(exactlog_broker, add_letter, redrive):
    for group in ("exactlog-sink-load-orders", "exactlog-reader-lake"):
        commit_offset(exactlog_broker, group, "orders", 0)
    add_letter("a")

    assert redrive("--dry-run").value["other_groups"] == ["exactlog-reader-lake"]


@pytest.mark.parametrize(("target", "warnings"), [("carts", 1), ("archive", 0)])
def test_produce_warns_of_a_letter_that_returns_to_its_journal(exactlog_broker, run, add_letter, target, warnings):
    purge = [("journal.action", b'{"purge":{}}')]
    headers = processor_letter_headers(purge, group_id="billing", topic="carts", partition=0, offset=0, message="")
    for _ in range(SAMPLED_RECORDS):
        add_letter("a")
    exactlog_broker.produce("failed", None, key="ann", headers=headers)

    result = run("produce", target, "--json", run("consume", "failed", "-o", "jsonl").out)

    assert (result.code, result.err.count("event journals")) == (0, warnings)


def test_compacted_source_is_rejected_and_holds_up_no_other(exactlog_broker, run, add_letter, redrive, values):
    run("topic", "create", "prices", "-c", "cleanup.policy=compact,delete")
    commit_offset(exactlog_broker, "billing", "prices", 0)
    add_letter("a", topic="prices")
    assert "invalid-config" in redrive("--yes").err
    add_letter("b")

    assert "partly-done" in redrive().err
    assert counts(redrive("--from", "end")) == counts(redrive()) == [0, 0, 0]
    assert (values("prices"), values("orders")) == (b"", b"b")


@pytest.mark.parametrize("jobs_max", [1, 100])
def test_journal_actions_are_kept_and_hold_up_no_other_source(
    exactlog_broker, add_letter, redrive, values, *, monkeypatch, jobs_max
):
    monkeypatch.setattr("exactlog.client.redrive.JOBS_PER_TRANSACTION_MAX", jobs_max)
    purge = [("journal.action", b'{"purge":{}}')]
    headers = processor_letter_headers(purge, group_id="billing", topic="refunds", partition=0, offset=0, message="")
    commit_offset(exactlog_broker, "billing", "refunds", 0)
    for value in "ab":
        for _ in range(2):
            exactlog_broker.produce("failed", "purge", key="ann", headers=headers)
        add_letter(value)

    for code in ("partly-done", "invalid-config", "invalid-config"):
        errors = redrive().err
        assert code in errors
        assert "journal.action" in errors
        assert errors.count("is skipped: the topic holds event journals") == 4
    assert counts(redrive("--from", "end")) == counts(redrive()) == [0, 0, 0]
    assert (values("refunds"), values("orders")) == (b"", b"ab")


@pytest.mark.parametrize("jobs_max", [1, 100])
def test_skipped_letters_are_resent_once_the_group_reads_their_topic(
    exactlog_broker, add_letter, redrive, values, *, monkeypatch, jobs_max
):
    monkeypatch.setattr("exactlog.client.redrive.JOBS_PER_TRANSACTION_MAX", jobs_max)
    for value, topic in zip("abcde", ["orders", "refunds", "orders", "refunds", "deleted"], strict=True):
        add_letter(value, topic=topic)
    assert counts(redrive()) == [2, 0, 3]
    assert counts(redrive()) == [0, 0, 3]
    add_letter("f")
    add_letter("g", topic="refunds")
    commit_offset(exactlog_broker, "billing", "refunds", 0)

    with exactlog_broker.faults.fail("Produce", "INVALID_RECORD", topic="orders"):
        assert "partly-done" in redrive().err
    assert counts(redrive()) == [2, 0, 1]
    assert counts(redrive()) == [0, 0, 1]
    assert (values("orders"), values("refunds")) == (b"acf", b"bdg")


def test_copy_offsets_moves_the_progress_of_redrives(exactlog_broker, run, add_letter, redrive):
    add_letter("a")
    redrive()
    with Broker(config=NO_RETENTION) as target, RawClient(target.port) as raw:
        for topic in ("orders", "failed"):
            raw.produce(raw.create_topic(topic), build_batch(exactlog_broker.records(topic)))

        assert run("group", "copy-offsets", "billing", "--to", target.bootstrap_servers).code == 0
        assert counts(redrive("-b", target.bootstrap_servers)) == [0, 0, 0]


def test_copy_offsets_moves_the_marks_of_corrected_letters(exactlog_broker, run, add_letter, redrive):
    exactlog_broker.create_topic("failed")
    transact(exactlog_broker, "shift", "failed", "aborted, so the copies get lower offsets", end="abort")
    for value in "abc":
        add_letter(value)
    mark = 'exactlog.redrive/2 {"skipped":{},"resent":[3]}'
    offsets = {TopicPartition("failed", 0): 0}
    with_client(
        exactlog_broker.bootstrap_servers,
        lambda client: client.commit_offsets("billing.exactlog-redrive", offsets, metadata=mark),
    )
    exactlog_broker.produce("orders", "-", partition=0)
    with Broker(config=NO_RETENTION) as target, RawClient(target.port) as raw:
        for topic in ("orders", "failed"):
            raw.produce(raw.create_topic(topic), build_batch(exactlog_broker.records(topic)))

        assert run("group", "copy-offsets", "billing", "--to", target.bootstrap_servers).code == 0
        redrive("-b", target.bootstrap_servers)

        assert [each.value for each in target.records("orders")] == [b"-", b"a", b"c"]


def test_result_of_every_redrive_names_the_other_groups_with_letters(add_letter, redrive):
    add_letter("a")
    alone = redrive().value
    assert (alone["other_letter_groups"], "note" in alone) == ([], False)
    add_letter("b", group="shipping")
    add_letter("c", group="audit", topic="refunds")

    for ran in (redrive("--dry-run"), redrive(), redrive()):
        assert (ran.value["other_letter_groups"], ran.err) == (["audit", "shipping"], "")
        assert "Only workers of the group that a letter names" in ran.value["note"]


def test_only_the_first_redrive_searches_old_letters_for_other_groups(exactlog_broker, add_letter, redrive):
    with RawClient(exactlog_broker.port) as raw:
        topic = raw.create_topic("failed")
        add_letter("a", group="audit")
        raw.produce(topic, build_batch([NewRecord(b"filler")] * 10_000))
    add_letter("b", group="shipping")

    assert redrive().value["other_letter_groups"] == ["audit", "shipping"]
    assert redrive().value["other_letter_groups"] == ["shipping"]


async def test_redrive_reports_an_open_transaction_that_hides_letters(exactlog_broker, add_letter, redrive, values):
    add_letter("a")
    async with (
        connect(f"kafka://{exactlog_broker.bootstrap_servers}") as client,
        client.transactional_producer("stuck") as producer,
    ):
        await producer.init()
        async with producer.transaction():
            await producer.produce("failed", [NewRecord(b"other")], partition=0)
            add_letter("b")
            hindered = await asyncio.to_thread(redrive)

    assert counts(hindered) == [1, 0, 0]
    assert "open transaction hides the letters of failed-0 from offset 1" in hindered.err
    repeated = await asyncio.to_thread(redrive)
    assert (counts(repeated), repeated.err, values("orders")) == ([1, 0, 0], "", b"ab")


def test_note_leaves_out_a_group_whose_letters_are_redriven_or_given_up(exactlog_broker, run, add_letter, redrive):
    def redrive_other(*options):
        assert run("group", "redrive", "shipping", "--topic", "failed", "--yes", *options).code == 0

    commit_offset(exactlog_broker, "shipping", "orders", 0)
    add_letter("a", group="shipping")
    redrive_other()
    result = redrive().value
    assert (result["other_letter_groups"], "note" in result) == (["shipping"], False)

    add_letter("b", group="shipping", topic="refunds")
    redrive_other()  # it skips the letter
    assert "letters of shipping" in redrive().value["note"]
    redrive_other("--from", "end")
    assert "note" not in redrive().value


@pytest.mark.slow
@pytest.mark.parametrize("has_database", [False, pytest.param(True, marks=pytest.mark.quick)])
def test_manual_gets_the_letters_of_a_renamed_group_handled_once(exactlog_broker, run, values, tmp_path, has_database):
    def process(group, output="invoices", failing=b""):
        def handle(order, transaction):
            if order.value() in failing:
                raise ValueError("no price")
            transaction.send(output, order.value())

        options = {"group": group, "topics": ["orders"], "retries": 0, "dead_letter_topic": "orders.failed"}
        database = f"sqlite:///{tmp_path}/{output}.db" if has_database else None
        Processor(exactlog_broker.client_config(), handle=handle, database=database, **options).run(follow=False)

    def redrive(group, *options):
        return run("group", "redrive", group, "--topic", "orders.failed", "--json", *options)

    def order(names):
        for name in names:
            exactlog_broker.produce("orders", name, partition=1)

    order("ab")
    process("billing", failing=b"a")
    assert counts(redrive("billing")) == [1, 0, 0]
    order("c")
    process("billing", failing=b"c")
    order("d")
    assert counts(redrive("billing")) == [1, 0, 0]  # the old name never handles this record
    add_processor_letter(
        exactlog_broker, "orders.failed", "e", partition=1, sources=current_sources(exactlog_broker, 1, 0)
    )
    process("shipping", "parcels", failing=b"b")
    for row in run("group", "describe", "billing").value["offsets"]:
        run("group", "reset-offsets", "invoicing", f"orders:{row['partition']}", "--to", row["committed_offset"])
    process("invoicing")
    assert "redrive.md#after-a-rename" in redrive("billing").err
    assert "letters of billing" in redrive("invoicing").value["note"]

    command, program = procedure("After a rename", "reference/redrive.md")
    (tmp_path / "rename.py").write_text(program.replace("127.0.0.1:9092", exactlog_broker.bootstrap_servers))
    steps = [command, "python rename.py"]
    last_output(tmp_path, f"EXACTLOG_BOOTSTRAP={exactlog_broker.bootstrap_servers}", *steps, *steps)
    process("invoicing")
    process("shipping", "parcels")

    assert (values("invoices"), values("parcels")) == (b"badce", b"acd")
    assert "billing" not in redrive("invoicing").value["note"]
    assert run("group", "delete", "invoicing", "--yes").code == 0
    process("invoicing", "rebuilt")
    assert values("rebuilt") == b"abcd"
