"""`topic trim --archive`: the archives and the topic hold each committed record exactly once."""

import itertools
import re
import shutil
import subprocess
import sys
from unittest.mock import AsyncMock, Mock

import pytest

from exactlog.backup import archive_claim, archive_table, create_backup, restore_backup, verify_backup
from exactlog.backup.archive import TopicArchiver
from exactlog.backup.directory_store import DirectoryStore
from exactlog.backup.location import open_store
from exactlog.core.group.limits import purpose_label, purpose_note
from exactlog.core.model.ids import TopicPartition
from exactlog.errors import BackupConflictError, DamageError, DataLossError, NotFoundError, UnsupportedError
from exactlog.testing import Broker, Security
from tests.backup.archiving import (
    PART_1,
    archive,
    begin_archive,
    broker,
    command,
    fill,
    live,
    numbers,
    rows,
    small_objects,
    values,
)
from tests.backup.support import contents, delete_topic, producer_of
from tests.support.raw_client import RawClient
from tests.support.raw_transactions import ABORT
from tests.support.wrong_clock import with_client

__all__ = ["archive", "broker", "small_objects"]

USAGE = TopicPartition("usage", 0)
KILLED_AT_WRITE = """
import itertools, os, signal, sys
from exactlog.backup.directory_store import DirectoryStore
from exactlog.cli.main import main
create, writes = DirectoryStore.create, itertools.count(1)
def create_and_die(*arguments):
    is_created = create(*arguments)
    if next(writes) == int(sys.argv[1]):
        os.kill(os.getpid(), signal.SIGKILL)
    return is_created
DirectoryStore.create = create_and_die
sys.exit(main(sys.argv[2:]))
"""


@pytest.mark.usefixtures("small_objects")
@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_archives_and_topic_hold_each_record_once_although_the_ends_divide_batches(broker, archive, tmp_path, codec):
    fill(broker, numbers(0, 60), **{"compression.type": codec})
    whole = rows(bootstrap=broker.bootstrap_servers, topics=["usage"])
    parts = {"first": 9, "second": 10, "third": 50}

    assert [archive(end, name) for name, end in parts.items()] == [[9], [10], [50]]

    found = [row for name in parts for row in rows(path=tmp_path / name)]
    found += rows(bootstrap=broker.bootstrap_servers, topics=["usage"], archives=False)
    columns = ("offset", "timestamp", "key", "value", "headers")
    assert [[row[each] for each in columns] for row in found] == [[row[each] for each in columns] for row in whole]
    assert [verify_backup(tmp_path / name).records for name in parts] == [9, 1, 40]
    assert values(tmp_path / "third", since=(86_400 + 37) * 1000) == numbers(37, 50)
    assert values(tmp_path / "third", since=1000, until=(86_400 + 12) * 1000) == numbers(10, 12)


@pytest.mark.parametrize("is_aborted", [False, True])
def test_archive_applies_the_outcome_of_a_transaction_that_spans_its_end(broker, archive, tmp_path, is_aborted):
    with RawClient(broker.port) as raw:
        topic = raw.create_topic("usage")
        producer = producer_of(raw, "meter")
        producer.produce((topic, 0, b"aborted"))
        producer.end(ABORT)
        producer.produce((topic, 0, b"early"))
        producer.produce((topic, 0, b"late"))
        producer.end(*[ABORT] * is_aborted)

    assert archive(3) == [3]

    assert (values(tmp_path / "first"), live(broker)) == (([], []) if is_aborted else ([b"early"], [b"late"]))
    assert verify_backup(tmp_path / "first").records == (0 if is_aborted else 1)


def test_range_of_times_over_archived_records_fails_on_the_topic_and_points_to_the_archive(broker, archive, tmp_path):
    fill(broker, numbers(0, 8))
    archive(4)
    topic, since = {"bootstrap": broker.bootstrap_servers, "topics": ["usage"]}, (86_400 + 2) * 1000

    with pytest.raises(DataLossError) as caught:
        rows(**topic, since=since)

    assert "archive" in caught.value.hint
    rest = [row["value"] for row in rows(**topic, since=since, fail_on_data_loss=False)]
    assert values(tmp_path / "first", since=since) + rest == numbers(2, 8)


def test_archive_ends_before_an_open_transaction(broker, archive, tmp_path):
    with RawClient(broker.port) as raw:
        topic = raw.create_topic("usage")
        fill(broker, numbers(0, 2))
        producer = producer_of(raw, "meter")
        producer.produce((topic, 0, b"open"))

        assert archive("end") == [2]
        assert "because a transaction is open there" in archive.messages
        producer.end()

    assert values(tmp_path / "first") + live(broker) == [b"0", b"1", b"open"]


def test_partitions_that_are_not_chosen_or_empty_keep_their_records(broker, archive, tmp_path):
    broker.create_topic("usage", partitions=3)
    for partition in (0, 1):
        broker.produce("usage", b"%d" % partition, partition=partition)

    assert archive("end", "first", "-p", "1", "-p", "2") == [1, 0]

    assert (values(tmp_path / "first"), live(broker)) == ([b"1"], [b"0"])


@pytest.mark.usefixtures("small_objects")
def test_command_that_fails_at_any_write_trims_nothing_and_its_repeat_keeps_the_first_offsets(
    broker, archive, tmp_path, monkeypatch
):
    create = DirectoryStore.create
    for failing in itertools.count(1):
        topic, writes = f"usage-{failing}", itertools.count(1)
        for value in numbers(0, 12):
            broker.produce(topic, value)

        def create_and_fail(*arguments, writes=writes, failing=failing):
            is_created = create(*arguments)
            if next(writes) == failing:
                raise OSError("the process ends here")
            return is_created

        with monkeypatch.context() as patched:
            patched.setattr(DirectoryStore, "create", create_and_fail)
            if archive(10, topic, topic=topic) == [10]:
                break
        assert live(broker, topic) == numbers(0, 12)
        earlier = contents(tmp_path / topic)

        end = 10 if (tmp_path / topic / PART_1 / "exactlog-backup.json").exists() else 12

        assert archive("end", topic, topic=topic) == [end]

        assert (values(tmp_path / topic), live(broker, topic)) == (numbers(0, end), numbers(end, 12))
        assert earlier.items() <= contents(tmp_path / topic).items()
    assert failing > 6


@pytest.mark.slow
@pytest.mark.parametrize("write", [3, 4, 5, 6, 7])
def test_killed_command_finishes_when_it_is_repeated(broker, archive, tmp_path, write):
    fill(broker, numbers(0, 8))
    words = ["topic", "trim", "usage", "--to", "6", "--archive", tmp_path / "first", "--yes"]

    killed = subprocess.run(
        [sys.executable, "-c", KILLED_AT_WRITE, str(write), *words, "-b", broker.bootstrap_servers], check=False
    )

    assert (killed.returncode, live(broker)) == (-9, numbers(0, 8))
    assert archive("end") == [6]
    assert values(tmp_path / "first") == numbers(0, 6)


def test_finished_archive_accepts_a_repeat_and_takes_further_records_as_a_new_part(broker, archive, tmp_path):
    fill(broker, numbers(0, 8))
    archive(4)
    stored = contents(tmp_path / "first")

    assert (archive(4), contents(tmp_path / "first")) == ([4], stored)
    assert archive(6) == [6]

    assert stored.items() < contents(tmp_path / "first").items()
    assert (values(tmp_path / "first"), live(broker)) == (numbers(0, 6), numbers(6, 8))


def test_nothing_is_trimmed_or_readable_if_the_store_changes_a_byte(broker, archive, tmp_path, monkeypatch):
    fill(broker, numbers(0, 8))
    create = DirectoryStore.create

    def corrupting(store, name, content):
        return create(store, name, content.replace(b"\x027", b"\x028") if "/data/" in name else content)

    monkeypatch.setattr(DirectoryStore, "create", corrupting)

    assert archive("end") == "damage"
    assert live(broker) == numbers(0, 8)
    with pytest.raises(NotFoundError, match="is not finished"):
        values(tmp_path / "first")


def test_verify_finds_a_missing_object(broker, archive, tmp_path):
    fill(broker, numbers(0, 8))
    archive("end")

    for path in sorted((tmp_path / "first" / PART_1 / "data").iterdir()):
        path.rename(tmp_path / "aside")
        with pytest.raises(DamageError, match=path.name):
            verify_backup(tmp_path / "first")
        (tmp_path / "aside").rename(path)


def test_new_archive_is_rejected_until_a_published_one_has_trimmed_its_records(broker, archive, tmp_path, monkeypatch):
    fill(broker, numbers(0, 8))
    begin_archive(archive, monkeypatch, 4)

    assert archive(6, "second", "--dry-run") == archive(6, "second") == "backup-conflict"
    assert f"--archive {tmp_path / 'first'}" in archive.messages
    assert not (tmp_path / "second").exists()

    assert (archive(6), archive(6, "second")) == ([4], [6])
    assert values(tmp_path / "first") + values(tmp_path / "second") + live(broker) == numbers(0, 8)


def test_archive_that_another_has_overtaken_is_not_published(broker, archive, tmp_path, monkeypatch):
    fill(broker, numbers(0, 8))
    seal = archive_table.ArchiveTable.seal

    def seal_after_another_archive(table):
        monkeypatch.setattr(archive_table.ArchiveTable, "seal", seal)
        assert archive(6, "second") == [6]
        seal(table)

    monkeypatch.setattr(archive_table.ArchiveTable, "seal", seal_after_another_archive)

    assert archive(4) == archive(4) == "backup-conflict"
    assert f"most recently in {tmp_path / 'second'}" in archive.messages
    assert values(tmp_path / "second") + live(broker) == numbers(0, 8)
    with pytest.raises(NotFoundError, match="is not finished"):
        values(tmp_path / "first")


@pytest.mark.parametrize(("other_partition", "expected"), [(0, "backup-conflict"), (1, [1])])
def test_archives_that_claim_at_the_same_moment_conflict_only_in_the_same_partition(
    broker, archive, tmp_path, monkeypatch, *, other_partition, expected
):
    broker.create_topic("usage", partitions=2)
    for partition in (0, 1):
        broker.produce("usage", b"%d" % partition, partition=partition)
    load = archive_claim.load_archives

    async def load_before_another_archive(client, topic_id):
        loaded = await load(client, topic_id)
        if (tmp_path / "first" / PART_1 / "data").exists():  # This load is the claim's.
            monkeypatch.setattr(archive_claim, "load_archives", load)
            other = TopicArchiver(client, open_store(tmp_path / "second"), say=Mock())
            job = await other.plan("usage", {TopicPartition("usage", other_partition): 1})
            await other.move(job, confirm=AsyncMock(), progress=Mock())
        return loaded

    monkeypatch.setattr(archive_claim, "load_archives", load_before_another_archive)

    assert archive("end", "first", "-p", "0") == expected
    assert (tmp_path / "first" / PART_1 / "cuts").exists() == (expected == [1])
    assert values(tmp_path / "second") == [b"%d" % other_partition]


def test_archive_that_fails_during_its_copy_blocks_no_other(broker, archive, monkeypatch):
    fill(broker, numbers(0, 8))
    with monkeypatch.context() as patched:
        patched.setattr(archive_table.ArchiveTable, "seal", Mock(side_effect=OSError("the process ends here")))
        assert isinstance(archive(4), str)

    assert archive(6, "second") == [6]


def test_untrimmed_archive_blocks_no_other_partition(broker, archive, monkeypatch):
    broker.create_topic("usage", partitions=2)
    for partition in (0, 1):
        broker.produce("usage", b"%d" % partition, partition=partition)
    begin_archive(archive, monkeypatch, "end", "first", "-p", "0")

    assert archive("end", "second", "-p", "1") == [1]
    assert archive("end", "third") == "backup-conflict"


def test_deleted_archive_can_begin_again_in_place_or_by_the_hint(broker, archive, tmp_path, monkeypatch, capsys):
    fill(broker, numbers(0, 8))
    begin_archive(archive, monkeypatch, 2)
    shutil.rmtree(tmp_path / "first")
    assert archive(4) == [4]

    begin_archive(archive, monkeypatch, 6, "second")
    shutil.rmtree(tmp_path / "second")
    assert archive(6, "third") == "backup-conflict"
    assert command(broker, *re.findall("`exactlog (.*)`", archive.messages)[0].split()) == 0
    capsys.readouterr()
    assert archive(6, "third") == [6]


def test_archive_that_was_moved_after_its_claim_can_be_finished(broker, archive, tmp_path, monkeypatch):
    fill(broker, numbers(0, 8))
    begin_archive(archive, monkeypatch, 4)
    shutil.rmtree(tmp_path / "first" / PART_1 / "cuts")
    (tmp_path / "first").rename(tmp_path / "moved")

    assert archive(4, "moved") == [4]


def test_group_of_the_claims_is_explained(broker, archive):
    fill(broker, numbers(0, 2))
    archive(1)

    groups = [each.group_id for each in with_client(broker, lambda client: client.list_groups())]

    assert list(map(purpose_label, groups)) == ["archive progress"] * 2
    assert all("a topic's archives" in purpose_note(each) for each in groups)
    assert purpose_label("exactlog-sink-archive-job") == "sink or load progress"


def test_repeat_does_not_trim_a_topic_that_was_created_again(broker, archive, monkeypatch):
    fill(broker, numbers(0, 4))
    begin_archive(archive, monkeypatch, 4)
    with RawClient(broker.port) as raw:
        delete_topic(raw, "usage")
    fill(broker, numbers(10, 18))

    assert archive(4) == "log-changed"
    assert live(broker) == numbers(10, 18)


def test_repeat_does_not_trim_other_records_that_a_restored_log_has_at_those_offsets(archive, tmp_path, monkeypatch):
    with Broker(tmp_path / "data") as archive.broker:
        fill(archive.broker, numbers(0, 2))
    create_backup(tmp_path / "backup", tmp_path / "data")
    with Broker(tmp_path / "data") as archive.broker:
        fill(archive.broker, numbers(2, 4))
        begin_archive(archive, monkeypatch, 4)
    restore_backup(tmp_path / "backup", tmp_path / "restored")

    with Broker(tmp_path / "restored") as archive.broker:
        fill(archive.broker, numbers(10, 14))

        assert archive(4) == "log-changed"
        assert live(archive.broker) == numbers(0, 2) + numbers(10, 14)


def commit(broker, group, offset):
    with_client(broker, lambda client: client.commit_offsets(group, {USAGE: offset}))


def test_records_that_a_group_has_not_read_need_accept_loss(broker, archive, tmp_path):
    fill(broker, numbers(0, 8))
    commit(broker, "billing", 3)

    assert archive(5, "first", "--dry-run") == archive(5) == "records-lost"
    assert "Group billing loses 2 unread records" in archive.messages
    assert not (tmp_path / "first").exists()
    assert archive(3) == [3]
    assert archive(5, "second", "--accept-loss") == [5]


def test_archive_that_frees_nothing_suggests_one_that_frees_the_segment_and_loses_no_record(broker, archive, tmp_path):
    fill(broker, numbers(0, 8))
    archive(2)
    assert "frees none" in archive.messages
    [suggested] = re.findall("`exactlog (topic trim .*)`", archive.messages)

    assert command(broker, *suggested.split(), "--yes") == 0

    assert (values(tmp_path / "first"), live(broker)) == (numbers(0, 8), [])


def test_group_that_is_rewound_during_the_copy_stops_the_trim(broker, archive, monkeypatch):
    fill(broker, numbers(0, 8))
    commit(broker, "billing", 8)
    seal = archive_table.ArchiveTable.seal
    monkeypatch.setattr(archive_table.ArchiveTable, "seal", lambda table: (commit(broker, "billing", 0), seal(table)))

    assert archive("end") == "records-lost"
    assert live(broker) == numbers(0, 8)


def test_dry_run_writes_and_trims_nothing(broker, archive, tmp_path):
    fill(broker, numbers(0, 8))

    assert archive(5, "first", "--dry-run") == [5]

    assert f"Would archive up to 5 record(s) in {tmp_path / 'first'}." in archive.messages
    assert (live(broker), (tmp_path / "first").exists()) == (numbers(0, 8), False)


@pytest.mark.parametrize("policy", ["compact", "compact,delete"])
def test_compacted_topic_is_rejected(broker, archive, policy):
    broker.create_topic("usage", config={"cleanup.policy": policy})
    fill(broker, numbers(0, 2))

    assert archive("end") == "unsupported"


def test_internal_topic_is_rejected(broker, archive):
    fill(broker, numbers(0, 2))
    commit(broker, "billing", 1)

    assert archive("end", topic="__consumer_offsets") == "unsupported"


def test_archive_takes_no_location_with_a_backup_or_other_files(archive, tmp_path):
    with Broker(tmp_path / "data", config={"backup.url": str(tmp_path / "backup")}) as archive.broker:
        fill(archive.broker, numbers(0, 2))
        (tmp_path / "notes").mkdir()
        (tmp_path / "notes" / "a.txt").write_text("a")

        assert [archive("end", name) for name in ("backup", "notes")] == ["backup-conflict"] * 2
        assert archive("end", "data/archive") == "invalid-url"
        assert live(archive.broker) == numbers(0, 2)


@pytest.mark.parametrize("is_finished", [True, False])
def test_no_backup_writes_to_an_archive(archive, tmp_path, is_finished):
    with Broker(tmp_path / "data") as archive.broker:
        fill(archive.broker, numbers(0, 2))
        archive("end")
    if not is_finished:
        shutil.rmtree(tmp_path / "first" / PART_1 / "cuts")
    stored = contents(tmp_path / "first")

    with pytest.raises(BackupConflictError, match="archive"):
        create_backup(tmp_path / "first", tmp_path / "data", take_over=True, retention_ms=0)

    assert contents(tmp_path / "first") == stored


def test_archive_is_no_data_directory(broker, archive, tmp_path):
    fill(broker, numbers(0, 2))
    archive("end")

    with pytest.raises(UnsupportedError, match="an archive of one topic"):
        restore_backup(tmp_path / "first", tmp_path / "restored")


def test_restored_archive_keeps_its_old_records_on_a_broker_with_a_retention(broker, archive, tmp_path):
    broker.create_topic("usage", config={"retention.ms": 10**13, "max.message.bytes": 5000})
    fill(broker, numbers(0, 8))
    archive(2)
    archive(7, "second")

    with Broker(config={"retention.ms": 7 * 86_400_000, "retention.bytes": 1}) as target:
        assert command(target, "backup", "restore", tmp_path / "second", "--topic", "usage", "--as", "replay") == 0
        target.clock.advance_ms(30 * 86_400_000)

        assert live(target, "replay") == numbers(2, 7)
        described = with_client(target, lambda client: client.describe_topic("replay"))
    own = {each.name: each.value for each in described.configs if not each.is_default}
    assert own == {"max.message.bytes": "5000", "retention.bytes": "-1", "retention.ms": "-1"}


@pytest.mark.usefixtures("bucket")
def test_archive_in_a_bucket_is_verified_and_read(broker, archive):
    fill(broker, numbers(0, 8))

    assert archive(5, "s3://bucket/usage/2026") == [5]

    assert values("s3://bucket/usage/2026") == numbers(0, 5)
    assert verify_backup("s3://bucket/usage/2026").records == 5


def test_archive_needs_its_permissions_before_it_writes_and_holds_no_credentials(archive, tmp_path):
    security = Security({"admin": "first secret", "ops": "second secret"}, protocol="SASL_PLAINTEXT", acls=True)
    with Broker(security=security) as archive.broker:
        archive.broker.produce("usage", b"0")

        def login(user):
            return [f"-X{name}={value}" for name, value in archive.broker.client_config(user).items()]

        def allow(operation, *resource):
            words = ["acl", "add", "--principal", "User:ops", *resource, "--operation", operation]
            assert (
                subprocess.run([sys.executable, "-m", "exactlog", *words, *login("admin")], check=False).returncode == 0
            )

        on_topic = [(operation, "--topic", "usage") for operation in ("read", "describe-configs", "delete")]
        claims = ("exactlog-sink-archive-", "--prefixed")
        on_claims = ("read", "--group", *claims), ("write", "--transactional-id", *claims)
        for permission in (*on_topic[:2], on_claims[0], on_topic[2], on_claims[1]):
            assert isinstance(archive("end", "first", *login("ops")), str)
            assert not (tmp_path / "first").exists()
            allow(*permission)

        assert archive("end", "first", *login("ops")) == [1]
    assert values(tmp_path / "first") == [b"0"]
