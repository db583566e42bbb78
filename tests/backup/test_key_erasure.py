"""`topic erase` and `erase_keys`: the keys leave the topics, their copies and their archives, and nothing else does."""

import io
import json
import os
import shutil
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

from demo.served_broker import ServedBroker
from exactlog.backup import (
    BackupConflictError,
    archive_erasure,
    archive_table,
    erase_keys,
    key_erasure,
    uploader,
    verify_backup,
)
from exactlog.backup.directory_store import DirectoryStore
from exactlog.backup.location import open_store
from exactlog.backup.pruning import prune
from exactlog.backup.reader import BackupReader
from exactlog.broker.apis import delete_records
from exactlog.cli.main import main
from exactlog.client import NewRecord, TopicPartition
from exactlog.core.group.retry_format import RetrySource, encode_retry_headers
from exactlog.core.group.share.dead_letter_format import processor_letter_headers
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.eos import Processor
from exactlog.pipeline import read_arrow
from exactlog.testing import Broker, Cluster
from tests.backup.support import assert_no_damage, back_up_now, backed_up_broker
from tests.cluster.support import FAST, stop_and_compare
from tests.support.byte_search import files_with
from tests.support.denying_authorizer import DenyingAuthorizer, broker_with
from tests.support.job_queues import COPY, JobQueue
from tests.support.raw_client import RawClient
from tests.support.wrong_clock import with_client

SECRET = "address of ann"
RETRIES = "billing.exactlog-retry-1"
USAGE = TopicPartition("usage", 0)


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path / "log") as broker:
        yield broker


@pytest.fixture
def run(capsys):
    """Run a command, and return its JSON result, or its error with the exit code."""

    def run(server, *words):
        address = server if isinstance(server, str) else server.bootstrap_servers
        code = main([*map(str, words), "--json", "-b", address])
        printed = capsys.readouterr()
        return json.loads(printed.err.splitlines()[-1])["error"] | {"exit": code} if code else json.loads(printed.out)

    return run


@pytest.fixture
def erase(run):
    return lambda server, *flags, topic="usage": run(server, "topic", "erase", topic, "--key", "ann", "--yes", *flags)


@pytest.fixture
def archive(run, tmp_path):
    def archive(server, name="history", topic="usage"):
        flags = ("--to", "end", "--archive", tmp_path / name, "--yes", "--accept-loss")
        return run(server, "topic", "trim", topic, *flags)

    return archive


def write(broker, *keys, topic="usage", partition=0):
    for key in keys:
        broker.produce(topic, f"address of {key}", key=key, partition=partition)


def write_letter(broker, topic, key="ann", *, source="usage", value=None, offset=0):
    headers = processor_letter_headers([], group_id="billing", topic=source, partition=0, offset=offset, message="")
    broker.produce(topic, value or f"address of {key}", key=key, headers=headers)


def keys_in(broker, topic="usage"):
    return [each.key.decode() for each in broker.records(topic)]


def history(broker, topic="usage"):
    table = read_arrow(bootstrap=broker.bootstrap_servers, topics=[topic], archives=True).read_all()
    rows = table.drop_columns("row_seq").to_pylist()  # which numbers the rows of one read
    return sorted(rows, key=lambda row: (row["partition"], row["offset"]))


def counts(report):
    return {
        (each["topic"], each["archive"] and Path(each["archive"]).name): each["records"] for each in report["erased"]
    }


def commit(broker, group, offset, name=USAGE):
    with_client(broker, lambda client: client.commit_offsets(group, {name: offset}))


def remains(report, text):
    return [each for each in report["remains"] if text in each]


@pytest.mark.slow
def test_processors_retries_and_letters_are_erased_and_it_continues(broker, erase, run, tmp_path):
    def bill(failing):
        seen = []

        def handle(record, _transaction):
            if failing:
                raise ValueError(record.value())
            seen.append(record.key())

        options = {"retry_delays_s": [0.01], "dead_letter_topic": "failed"}
        Processor(broker.bootstrap_servers, group="billing", topics=["usage"], handle=handle, **options).run(
            follow=False
        )
        return seen

    broker.create_topic("usage", 2)
    write(broker, "ann", "bob")
    write(broker, "ann", partition=1)
    while len(broker.records("failed")) < 3:
        bill(failing=True)

    report = erase(broker)

    assert counts(report) == {("usage", None): 2, (RETRIES, None): 2, ("failed", None): 2}
    assert files_with(SECRET, tmp_path) == []
    assert [keys_in(broker, topic) for topic in ("usage", RETRIES, "failed")] == [["bob"]] * 3
    assert run(broker, "group", "redrive", "billing", "--topic", "failed")["resent"] == 1
    assert bill(failing=False) == [b"bob"]


@pytest.mark.slow
def test_refill_of_a_restored_database_omits_the_erased_records(broker, erase, tmp_path):
    def fill(**flags):
        def handle(record, transaction):
            transaction.db.execute("INSERT INTO seen VALUES (?)", (record.offset(),))

        database = f"sqlite:///{tmp_path / 'rows.db'}"
        Processor(broker.bootstrap_servers, group="g", topics=["usage"], handle=handle, database=database).run(
            follow=False, **flags
        )

    with closing(sqlite3.connect(tmp_path / "rows.db")) as db, closing(sqlite3.connect(":memory:")) as backup:
        db.execute("CREATE TABLE seen (number)")
        write(broker, "bob")
        fill()
        db.backup(backup)
        write(broker, "ann", "bob", "ann")
        fill()
        erase(broker)
        backup.backup(db)
        write(broker, "bob")

        fill(refill=True)

        assert db.execute("SELECT number FROM seen").fetchall() == [(0,), (2,), (4,)]


def test_only_copies_from_named_topics_are_erased_and_forwarded_headers_are_reported(broker, erase):
    write(broker, "ann", "bob")
    write(broker, "ann", topic="invoices")
    write_letter(broker, "invoices")
    write_letter(broker, "alerts", value="a letter has arrived")
    write_letter(broker, "failed")
    write_letter(broker, "failed", source="invoices")
    write_letter(broker, "failed", "bob", offset=1)
    write_letter(broker, "failed.again", source="failed")

    report = erase(broker)

    assert counts(report) == {("usage", None): 1, ("failed", None): 1}
    assert [line.split()[1] for line in remains(report, "keeps 1 record")] == ["alerts", "failed.again", "invoices"]
    found = [keys_in(broker, topic) for topic in ("invoices", "alerts", "failed", "failed.again")]
    assert found == [["ann", "ann"], ["ann"], ["ann", "bob"], ["ann"]]


@pytest.mark.parametrize("has_copies", ["true", "false"])
def test_share_groups_letter_stops_nothing_and_the_redrive_skips_the_erased_job(
    broker, erase, run, tmp_path, has_copies
):
    with RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw, {COPY: has_copies})
        write(broker, "ann", "bob", "ann", topic=queue.topic.name)
        broker.produce(queue.letter_topic.name, "a note, which does not make it an ordinary topic")
        queue.reject_all()
        queue.wait_for_letters()

        assert "exit" not in erase(broker, topic=queue.topic.name)

        assert files_with(SECRET, tmp_path) == []
        assert run(broker, "group", "redrive", queue.group)["resent"] == 1
        assert queue.jobs() == [b"address of bob"] * 2


def test_group_that_has_not_read_the_keys_last_record_stops_the_erasure_unless_the_loss_is_accepted(broker, erase):
    write(broker, "ann", "bob", "ann", "bob")
    commit(broker, "past-the-key", 3)
    commit(broker, "behind", 2)

    error = erase(broker)

    assert (error["code"], "group behind" in error["message"], len(keys_in(broker))) == ("records-lost", True, 4)
    report = erase(broker, "--accept-loss")
    assert ([line.split()[1] for line in remains(report, "loses")], keys_in(broker)) == (["behind"], ["bob", "bob"])


def test_waiting_retry_stops_nothing_and_is_reported(broker, erase):
    write(broker, "ann", "bob")
    commit(broker, "billing", 1)
    broker.produce(RETRIES, SECRET, key="ann", headers=encode_retry_headers([], RetrySource("usage", 0, 0, 1, 0), ""))
    commit(broker, "billing", 0, TopicPartition(RETRIES, 0))

    report = erase(broker)

    assert (keys_in(broker, RETRIES), len(remains(report, f"in topic {RETRIES}"))) == ([], 1)


def test_records_after_the_start_are_reported_and_new_letters_are_erased(broker):
    write(broker, "ann")
    eraser = key_erasure.KeyEraser("usage", ["ann"], archives=(), accept_loss=False, allow_remnants=False)
    with_client(broker, eraser.plan)
    write(broker, "ann")
    write_letter(broker, "failed")

    report = with_client(broker, eraser.erase)

    assert ([each.offset for each in broker.records("usage")], keys_in(broker, "failed")) == ([1], [])
    assert report.remains[0].startswith("Topic usage has 1 later record")


def test_letters_that_keep_arriving_fail_the_erasure(broker, erase, monkeypatch):
    async def write_and_find(self, client, progress):
        headers = processor_letter_headers([], group_id="billing", topic="usage", partition=0, offset=0, message="")
        await client.produce("failed", [NewRecord(SECRET.encode(), b"ann", tuple(headers))])
        await find(self, client, progress)

    write(broker, "ann")
    find = key_erasure.KeyEraser._find_copies
    monkeypatch.setattr(key_erasure, "ROUNDS_MAX", 2)
    monkeypatch.setattr(key_erasure.KeyEraser, "_find_copies", write_and_find)

    assert "failed keeps getting" in erase(broker)["message"]


def test_dry_run_and_a_missing_confirmation_list_the_topics_and_change_nothing(broker, run, monkeypatch):
    write(broker, "ann")
    write_letter(broker, "failed")
    monkeypatch.setattr(sys, "stdin", io.StringIO("y\n"))

    report = run(broker, "topic", "erase", "usage", "--key", "ann", "--key", "nobody", "--dry-run")
    error = run(broker, "topic", "erase", "usage", "--key", "ann")

    assert (counts(report), report["unmatched_keys"]) == ({("usage", None): 1, ("failed", None): 1}, ["nobody"])
    assert (error["code"], "1 in usage, 1 in failed" in error["message"]) == ("usage", True)
    assert keys_in(broker) == keys_in(broker, "failed") == ["ann"]
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    assert main(["topic", "erase", "usage", "--key", "ann", "-b", broker.bootstrap_servers]) == 0
    assert keys_in(broker) == []


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_key_file_has_one_key_on_each_line(broker, run, tmp_path, encoding):
    write(broker, "ann", "zoë", "bob")
    (tmp_path / "keys").write_bytes("ann \r\n\r\n zoë\t\r\nann".encode(encoding))

    report = run(broker, "topic", "erase", "usage", "--key-file", tmp_path / "keys", "--yes")

    assert (report["unmatched_keys"], keys_in(broker)) == ([], ["bob"])


def test_empty_key_no_key_and_a_single_string_are_rejected(broker, run):
    write(broker, "a")
    for flags in (["--key", ""], []):
        assert run(broker, "topic", "erase", "usage", *flags, "--yes")["code"] == "usage"
    for keys, error in (([""], ValueError), ([], ValueError), ("ann", TypeError), ([42], TypeError)):
        with pytest.raises(error):
            with_client(broker, lambda client, keys=keys: erase_keys(client, ["usage"], keys))
    assert keys_in(broker) == ["a"]


def test_one_rejected_or_missing_topic_changes_none(broker, run):
    write(broker, "ann")
    broker.create_topic("latest", config={"cleanup.policy": "compact"})

    codes = [run(broker, "topic", "erase", "usage", each, "-k", "ann", "--yes")["exit"] for each in ("latest", "typo")]

    assert (codes, keys_in(broker)) == ([5, 3], ["ann"])


def test_broker_that_ignores_the_request_fails_the_erasure(broker, erase, monkeypatch):
    def ignoring(self, *arguments):
        create(self, *arguments)
        self.key_erasures.clear()

    write(broker, "ann")
    create = delete_records._Deletion.__init__
    monkeypatch.setattr(delete_records._Deletion, "__init__", ignoring)

    assert (erase(broker)["code"], keys_in(broker)) == ("unsupported", ["ann"])


def test_erasure_needs_delete_only_on_the_topics_that_it_changes(erase):
    authorizer = DenyingAuthorizer()
    with broker_with(authorizer) as broker:
        write(broker, "ann")
        write(broker, "ann", topic="invoices")
        write_letter(broker, "failed")
        authorizer.deny(Operation.DELETE, ResourceType.TOPIC, "failed")
        assert (erase(broker)["exit"], keys_in(broker)) == (5, ["ann"])

        authorizer.allow_everything()
        authorizer.deny(Operation.DELETE, ResourceType.TOPIC, "invoices")
        authorizer.deny(Operation.READ, ResourceType.TOPIC)
        for operation in Operation:
            authorizer.deny(operation, ResourceType.GROUP)
            authorizer.deny(operation, ResourceType.CLUSTER)
        assert counts(erase(broker)) == {("usage", None): 1, ("failed", None): 1}


@pytest.mark.parametrize("object_bytes", [200, 2**20])
def test_every_part_of_an_archive_loses_the_key_and_keeps_the_rest(
    broker, erase, archive, tmp_path, monkeypatch, *, object_bytes
):
    monkeypatch.setattr(archive_table, "EXTENT_BYTES_MAX", object_bytes)
    monkeypatch.setattr(uploader, "LARGE_EXTENT_BYTES", object_bytes)
    broker.create_topic("usage", 2)
    for keys in (["bob", "ann", "bob", "ann"], ["bob"], ["ann"]):
        write(broker, *keys)
        write(broker, "cy", partition=1)
        archive(broker)
    write(broker, "ann", "bob")
    before = history(broker)

    assert counts(erase(broker)) == {("usage", None): 1, ("usage", "history"): 3}

    assert files_with(SECRET, tmp_path) == []
    assert history(broker) == [row for row in before if row["key"] != b"ann"]
    assert verify_backup(tmp_path / "history").records == 6
    archive(broker)
    with_client(broker, lambda client: erase_keys(client, "usage", [b"bob"]))
    assert ([row["key"] for row in history(broker)], files_with("of bob", tmp_path)) == ([b"cy"] * 3, [])


def test_archive_in_a_bucket_is_erased_only_once_its_old_objects_are_deleted(broker, erase, run, bucket):
    url = "s3://bucket/history"
    write(broker, "ann", "bob")
    run(broker, "topic", "trim", "usage", "--to", "end", "--archive", url, "--yes")
    before = {name for name in bucket.objects if "/data/" in name}
    bucket.fault = lambda method, _key: (403, "AccessDenied") if method in {"DELETE", "POST"} else None
    assert "exit" in erase(broker)
    bucket.fault = lambda _method, _key: None

    report = erase(broker)

    assert before.isdisjoint(bucket.objects)
    assert [row["key"] for row in history(broker)] == [b"bob"]
    assert any(url in line and "versioned" in line for line in report["remains"])


def test_archive_of_a_dead_letter_topic_is_erased_even_if_the_topic_is_empty(broker, erase, archive, tmp_path):
    broker.create_topic("failed", config={"file.delete.delay.ms": 0})
    write(broker, "ann")
    write_letter(broker, "failed")
    write_letter(broker, "failed", "bob")
    write(broker, "ann", topic="invoices")
    write_letter(broker, "invoices")
    archive(broker, "letters", "failed")
    archive(broker, "invoices", "invoices")

    assert counts(erase(broker))["failed", "letters"] == 1

    assert files_with(SECRET, tmp_path / "letters") == []
    assert [len(history(broker, topic)) for topic in ("failed", "invoices")] == [1, 2]
    assert erase(broker, "--archive", tmp_path / "invoices")["code"] == "backup-conflict"


def test_unknown_archive_with_its_part_at_the_top_as_2_1_0_wrote_it_is_erased(broker, erase, archive, tmp_path):
    write(broker, "ann", "bob")
    archive(broker)
    shutil.copytree(next((tmp_path / "history").glob("*parts/*1")), tmp_path / "old")

    assert counts(erase(broker, "--archive", tmp_path / "old"))["usage", "old"] == 1

    assert (files_with(SECRET, tmp_path), verify_backup(tmp_path / "old").records) == ([], 1)


def test_moved_archive_fails_the_erasure_until_it_is_named(broker, erase, archive, tmp_path):
    write(broker, "ann", "bob")
    archive(broker)
    write(broker, "ann")
    shutil.move(tmp_path / "history", tmp_path / "moved")

    assert [erase(broker, *flags)["code"] for flags in ([], ["--archive", tmp_path / "typo"])] == ["not-found"] * 2

    assert keys_in(broker) == ["ann"]
    assert counts(erase(broker, "--archive", tmp_path / "moved"))["usage", "moved"] == 1
    assert files_with(SECRET, tmp_path) == []


def test_archive_that_begins_during_the_erasure_fails_it_until_that_part_is_finished(
    broker, erase, archive, tmp_path, monkeypatch
):
    def fail_at_manifest(store, name, content):
        if "/cuts/" in name:
            raise OSError("the process ends here")
        return create(store, name, content)

    write(broker, "ann", "bob")
    eraser = key_erasure.KeyEraser("usage", ["ann"], archives=(), accept_loss=False, allow_remnants=False)
    with_client(broker, eraser.plan)
    create = DirectoryStore.create
    with monkeypatch.context() as patched:
        patched.setattr(DirectoryStore, "create", fail_at_manifest)
        assert "exit" in archive(broker)

    with pytest.raises(BackupConflictError):
        with_client(broker, eraser.erase)

    assert erase(broker)["code"] == "backup-conflict"
    error = archive(broker)  # Its objects still have the key, so it must not publish them.
    assert "Delete the unfinished part" in error["hint"]
    shutil.rmtree(next((tmp_path / "history").glob("*parts/*1")))
    assert "exit" not in erase(broker)
    assert "exit" not in archive(broker)
    assert (files_with(SECRET, tmp_path), [row["key"] for row in history(broker)]) == ([], [b"bob"])


@pytest.mark.parametrize(("method", "call"), [("create", 1), ("create", 2), ("delete", 1), ("delete", 2)])
def test_interrupted_erasure_of_an_archive_is_readable_and_finishes_when_repeated(
    broker, erase, archive, tmp_path, monkeypatch, *, method, call
):
    def fail(*arguments):
        calls.append(arguments)
        if len(calls) == call:
            raise OSError("the process ends here")
        return original(*arguments)

    write(broker, "ann", "bob")
    archive(broker)
    calls, original = [], getattr(DirectoryStore, method)
    monkeypatch.setattr(DirectoryStore, method, fail)

    assert "exit" in erase(broker)

    assert history(broker)[-1]["key"] == b"bob"
    assert "exit" not in erase(broker)
    assert (files_with(SECRET, tmp_path), [row["key"] for row in history(broker)]) == ([], [b"bob"])


@pytest.mark.parametrize("is_linked", [False, True])
def test_temporary_file_of_a_killed_archiver_is_deleted(broker, erase, archive, tmp_path, monkeypatch, *, is_linked):
    def link_and_be_killed(source, target):
        if SECRET.encode() not in Path(source).read_bytes():
            return link(source, target)
        if is_linked:
            link(source, target)
        monkeypatch.setattr(Path, "unlink", lambda *_, **__: None)  # A killed process does not clean up.
        raise OSError("the process ends here")

    write(broker, "ann", "bob")
    link = os.link
    monkeypatch.setattr(os, "link", link_and_be_killed)
    assert "exit" in archive(broker)
    monkeypatch.undo()
    assert "exit" not in archive(broker)
    assert any(str(path).endswith(".tmp") for path in files_with(SECRET, tmp_path / "history"))

    assert "exit" not in erase(broker)

    assert (files_with(SECRET, tmp_path), [row["key"] for row in history(broker)]) == ([], [b"bob"])


def test_temporary_file_of_a_running_erasure_is_kept(broker, erase, archive, tmp_path, monkeypatch):
    def link_after_other_cleanup(source, target):
        if Path(source).is_relative_to(part):
            archive_erasure.delete_old_cuts(open_store(str(part)))
        link(source, target)

    write(broker, "ann", "bob")
    archive(broker)
    link, part = os.link, tmp_path / "history" / "archive-parts" / "000001"
    monkeypatch.setattr(os, "link", link_after_other_cleanup)

    assert "exit" not in erase(broker)


def test_two_erasures_of_one_archive_both_take_effect(broker, erase, archive, tmp_path, monkeypatch):
    def verify_and_be_overtaken(*arguments):
        verify(*arguments)
        monkeypatch.undo()
        with_client(broker, lambda client: erase_keys(client, "usage", ["bob"]))

    write(broker, "ann", "bob", "cy")
    archive(broker)
    verify = archive_erasure.verify_archive
    monkeypatch.setattr(archive_erasure, "verify_archive", verify_and_be_overtaken)

    assert "exit" not in erase(broker)

    assert [row["key"] for row in history(broker)] == [b"cy"]
    assert files_with(SECRET, tmp_path) == files_with("of bob", tmp_path) == []


@pytest.mark.slow
@pytest.mark.parametrize("is_trimmed", [False, True])
def test_backup_is_reported_and_loses_the_key_with_its_earlier_cuts(erase, tmp_path, capsys, is_trimmed):
    with backed_up_broker(tmp_path / "log", tmp_path / "backup", backup_retention_ms=3_600_000) as broker:
        write(broker, "bob", topic="idle")
        write(broker, "ann", "bob")
        back_up_now(broker.bootstrap_servers)
        if is_trimmed:  # The segment is deleted, but shares an object of the backup with the other topic.
            with_client(broker, lambda client: client.delete_records({USAGE: 2}))
        assert len(remains(erase(broker), "The backup keeps the records for 1h")) == 1
        back_up_now(broker.bootstrap_servers)
    prune(BackupReader(open_store(tmp_path / "backup")), before_ms=2**62)

    assert files_with(SECRET, tmp_path) == []
    assert main(["backup", "restore", str(tmp_path / "backup"), "--data-dir", str(tmp_path / "restored")]) == 0
    assert "erasure" in capsys.readouterr().err
    assert_no_damage(tmp_path / "restored")


@pytest.mark.slow
@pytest.mark.parametrize("point", ["compaction.before_publish", "compaction.after_publish", "removal.before_unlink"])
@pytest.mark.parametrize("topic_number", [1, 2])
def test_erasure_that_a_kill_interrupts_is_finished_by_a_repeat_and_no_log_has_the_key(
    run, tmp_path, point, topic_number
):
    words = ("topic", "erase", "usage", "--key", "customer-ann", "--yes", "--timeout", "3s")
    with Broker(tmp_path / "log") as broker:
        write(broker, "customer-ann", "bob")
        write_letter(broker, "failed", "customer-ann")
    options = ("-v", f"--set=audit.log.file={tmp_path / 'audit.log'}")
    served = ServedBroker(tmp_path / "log", log=tmp_path / "broker.txt", options=options)
    served.start(kill_at=f"storage.{point}:{topic_number}")
    try:
        assert "repeat" in run(served.address, *words)["hint"]
        served.wait_killed()
        served.kill()
        served.start()
        assert "exit" not in run(served.address, *words)
        assert files_with("customer-ann", tmp_path) == []
    finally:
        served.kill()
    assert files_with("erase-records", tmp_path) != []
    assert_no_damage(tmp_path / "log")


@pytest.mark.slow
def test_cluster_archives_and_erases_while_its_first_member_is_down(erase, archive):
    with Cluster(config=FAST) as cluster:
        records = [NewRecord(SECRET.encode(), b"ann"), NewRecord(b"other", b"bob")]
        with_client(cluster, lambda client: client.produce("usage", records))
        cluster.kill(1)
        with_client(cluster, lambda client: client.produce("usage", records[1:]))  # waits for the next leader
        assert "exit" not in archive(cluster)

        assert counts(erase(cluster, "--allow-remnants")) == {("usage", None): 0, ("usage", "history"): 1}

        cluster.restart(1)
        cluster.wait_in_sync()
        stop_and_compare(cluster)
        for data_dir in map(cluster.data_dir, (1, 2, 3)):
            assert {Path(path).relative_to(data_dir).parts[0] for path in files_with(SECRET, data_dir)} <= {"cluster"}


@pytest.mark.slow
def test_cluster_erases_only_with_allow_remnants_and_reports_them(erase):
    with Cluster(config=FAST) as cluster:
        records = [NewRecord(SECRET.encode(), b"ann"), NewRecord(b"other", b"bob")]
        with_client(cluster, lambda client: client.produce("usage", records))
        assert erase(cluster)["code"] == "unsupported"

        assert len(remains(erase(cluster, "--allow-remnants"), "3h (cluster.hints.ms)")) == 1

        stop_and_compare(cluster)
        for data_dir in map(cluster.data_dir, (1, 2, 3)):
            assert {Path(path).relative_to(data_dir).parts[0] for path in files_with(SECRET, data_dir)} == {"cluster"}
