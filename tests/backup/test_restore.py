"""What a restore brings back, and what it rejects."""

import os
import random
import shutil

import pytest

from exactlog.backup import (
    BackupUrlError,
    DirectoryNotEmptyError,
    create_backup,
    list_cuts,
    restore_backup,
    verify_backup,
)
from exactlog.core.deltalog.timestamps import parse_timestamp
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ZERO_UUID
from exactlog.errors import ConfigError, DamageError, DirectoryLockedError, NotFoundError
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.storage.engines.files_engine import FilesEngine
from exactlog.storage.engines.port import WriteFailed
from exactlog.testing import Broker
from tests.backup.support import assert_no_damage, back_up_now, backed_up_broker, contents, producer_of, values
from tests.support.raw_client import RawClient, Topic, batch_of
from tests.support.raw_transactions import ABORT, WITHOUT_IMPLICIT_ADD
from tests.support.transactional_clients import committed_offset, consume
from tests.support.waiting import wait_until
from tests.support.watching import wait_published

OK = ErrorCode.NONE


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """A backup whose cuts 2, 3 and 4 end with the records 1, 2 and 3."""
    root = tmp_path_factory.mktemp("original")
    with backed_up_broker(root / "data", root / "backup") as broker, RawClient(broker.port) as raw:
        back_up_now(broker.bootstrap_servers)
        topic = raw.create_topic("orders")
        for number in (1, 2, 3):
            raw.produce(topic, batch_of(b"%d" % number))
            wait_published(broker)
            assert back_up_now(broker.bootstrap_servers) == number + 1
    return root / "backup"


@pytest.fixture
def backup(original, tmp_path):
    return shutil.copytree(original, tmp_path / "backup")


@pytest.mark.both_engines
@pytest.mark.parametrize("is_running", [True, False], ids=["running", "killed"])
def test_restore_has_whole_transactions_offsets_and_topic_settings(tmp_path, is_running):
    url = tmp_path / "backup"
    broker = backed_up_broker(tmp_path / "data", url if is_running else "")
    with broker, RawClient(broker.port) as raw:
        debits, credit = raw.create_topic("debits", max_message_bytes=4321), raw.create_topic("credits", partitions=2)
        unfinished, finished = producer_of(raw, "unfinished"), producer_of(raw, "finished")
        assert unfinished.produce((debits, 0, b"open")) == [OK]
        assert unfinished.commit_offsets("group", debits, 99) is OK
        finished.produce((debits, 0, b"aborted"), (credit, 1, b"aborted"))
        assert finished.end(ABORT) is OK
        finished.produce((debits, 0, b"committed"), (credit, 1, b"committed"))
        assert finished.commit_offsets("group", credit, 7) is OK
        assert finished.end() is OK
        if is_running:
            back_up_now(broker.bootstrap_servers)
        broker.kill()
    if not is_running:
        before = contents(tmp_path / "data")
        create_backup(url, tmp_path / "data")
        changed = {name for name, content in contents(tmp_path / "data").items() if before.get(name) != content}
        assert changed <= {"catalog.db", "lock"}
    shutil.rmtree(tmp_path / "data")

    restore_backup(url, tmp_path / "data")

    assert_no_damage(tmp_path / "data")
    with Broker(tmp_path / "data", config={"retention.ms": -1}) as broker:
        address = broker.bootstrap_servers
        assert consume(address, "debits") == [[b"committed"]]
        assert consume(address, "credits", partitions=2) == [[], [b"committed"]]
        assert committed_offset(address, "credits", 0, "group") == 7
        assert committed_offset(address, "debits", 0, "group") is None
    table = open_table(tmp_path / "data" / "topic=debits-part=0")
    assert (table.metadata.topic_id, table.metadata.config["max.message.bytes"]) == (debits.topic_id, "4321")


@pytest.mark.parametrize("is_running", [True, False], ids=["running", "killed"])
def test_restore_commits_a_transaction_that_has_only_some_of_its_markers(tmp_path, monkeypatch, is_running):
    url, commit = tmp_path / "backup", FilesEngine._commit_partition

    def fail_second_topic(engine, write):
        return WriteFailed("disk full", 0) if write.name == "second-0" else commit(engine, write)

    broker = backed_up_broker(tmp_path / "data", url if is_running else "", commit_engine="files")
    with broker, RawClient(broker.port) as raw, monkeypatch.context() as patch:
        first, second = raw.create_topic("first"), raw.create_topic("second")
        producer = producer_of(raw, "bank")
        assert producer.produce((first, 0, b"paid"), (second, 0, b"paid")) == [OK, OK]
        patch.setattr(FilesEngine, "_commit_partition", fail_second_topic)
        assert producer.end() is OK
        wait_until(lambda: values(tmp_path / "data", "first") == [b"paid"])
        if is_running:
            back_up_now(broker.bootstrap_servers)
        broker.kill()
    assert values(tmp_path / "data", "second") == []
    if not is_running:
        create_backup(url, tmp_path / "data")

    restore_backup(url, tmp_path / "restored")

    assert values(tmp_path / "restored", "first") == values(tmp_path / "restored", "second") == [b"paid"]


def test_producer_that_outlives_a_restore_cannot_commit_half_of_its_transaction(tmp_path):
    with backed_up_broker(tmp_path / "data", tmp_path / "backup") as broker, RawClient(broker.port) as raw:
        lost, later = raw.create_topic("lost"), raw.create_topic("later")
        survivor = producer_of(raw, "bank")
        survivor.add((lost, 0), (later, 0))
        back_up_now(broker.bootstrap_servers)
        assert survivor.produce((lost, 0, b"first half"), version=WITHOUT_IMPLICIT_ADD) == [OK]
        lost_id = producer_of(raw, "started after the cut").producer_id
        broker.kill()
    restore_backup(tmp_path / "backup", tmp_path / "restored")

    with Broker(tmp_path / "restored") as broker, RawClient(broker.port) as raw:
        assert producer_of(raw, "new").producer_id > lost_id + 1_000_000
        survivor.raw = raw
        assert survivor.produce((later, 0, b"second half"), version=WITHOUT_IMPLICIT_ADD) != [OK]
        assert survivor.end(version=3) is ErrorCode.INVALID_PRODUCER_ID_MAPPING


def test_restored_broker_writes_in_an_epoch_that_the_lost_history_cannot_have_reached(backup, tmp_path):
    restore_backup(backup, tmp_path / "restored")
    with Broker(tmp_path / "restored", config={"retention.ms": -1}) as broker, RawClient(broker.port) as raw:
        raw.produce(Topic("orders", ZERO_UUID), batch_of(b"4"))
    old, new = open_table(tmp_path / "restored" / "topic=orders-part=0").snapshot().leader_epochs
    assert (old.start_offset, new.start_offset) == (0, 3)
    assert new.epoch > old.epoch + 100


def test_restore_to_a_time_uses_the_newest_cut_that_is_not_later(backup, tmp_path):
    times_ms = {cut.cut: parse_timestamp(cut.time) for cut in list_cuts(backup)}

    assert restore_backup(backup, tmp_path / "at", time_ms=times_ms[3]).cut == 3
    assert restore_backup(backup, tmp_path / "before", time_ms=times_ms[3] - 1).cut == 2
    assert (values(tmp_path / "at", "orders"), values(tmp_path / "before", "orders")) == ([b"1", b"2"], [b"1"])
    with pytest.raises(NotFoundError):
        restore_backup(backup, tmp_path / "too early", time_ms=times_ms[1] - 1)
    assert not (tmp_path / "too early").exists()


def test_restore_to_the_time_of_a_missing_cut_fails_instead_of_using_an_older_one(backup, tmp_path):
    time_ms = parse_timestamp(list_cuts(backup)[2].time)
    (backup / "cuts" / f"{3:020d}").unlink()

    with pytest.raises(DamageError, match=f"{3:020d}"):
        restore_backup(backup, tmp_path / "restored", time_ms=time_ms)


def flip_a_bit(path):
    content = bytearray(path.read_bytes())
    content[random.Random(path.name[:20]).randrange(len(content))] ^= 1
    path.write_bytes(content)


def truncate(path):
    os.truncate(path, path.stat().st_size // 2)


@pytest.mark.sample(1)
@pytest.mark.parametrize("spoil", [flip_a_bit, truncate, os.unlink])
def test_damage_in_any_object_fails_verify_and_never_restores_wrong_data(backup, tmp_path, spoil):
    objects = contents(backup)
    if spoil is os.unlink:  # without the oldest or the newest manifest, the backup is an intact shorter one
        objects = {name: objects[name] for name in objects.keys() - {f"cuts/{1:020d}", f"cuts/{4:020d}"}}
    for number, (name, content) in enumerate(sorted(objects.items())):
        spoil(backup / name)
        with pytest.raises(DamageError, match=name):
            verify_backup(backup)
        target = tmp_path / "new" / str(number)
        try:
            restore_backup(backup, target)
        except DamageError:
            assert not target.exists()
        else:
            assert values(target, "orders") == [b"1", b"2", b"3"]
        (backup / name).write_bytes(content)
    assert verify_backup(backup).cuts_checked == 4


def test_restore_rejects_a_backup_into_which_another_one_was_copied(backup, tmp_path):
    with backed_up_broker(tmp_path / "other", tmp_path / "merged"):
        pass
    shutil.copytree(tmp_path / "merged", backup, dirs_exist_ok=True)

    with pytest.raises(DamageError, match="two different backups"):
        restore_backup(backup, tmp_path / "restored")
    assert restore_backup(backup, tmp_path / "restored", cut=4).topics == 1


def test_verify_finds_corruption_that_the_broker_had_before_the_backup(tmp_path):
    with Broker(tmp_path / "data", config={"delta.checkpoint.interval": 1}) as broker, RawClient(broker.port) as raw:
        raw.produce(raw.create_topic("orders"), batch_of(b"original"))
    segment = tmp_path / "data" / "topic=orders-part=0" / f"{0:020d}.log"
    segment.write_bytes(segment.read_bytes().replace(b"original", b"rotten.."))
    create_backup(tmp_path / "backup", tmp_path / "data")

    with pytest.raises(DamageError, match="orders"):
        verify_backup(tmp_path / "backup")


def test_restore_rejects_a_directory_that_is_not_empty_and_changes_nothing(backup, tmp_path):
    (tmp_path / "used").mkdir()
    (tmp_path / "used" / "notes.txt").write_text("mine")

    for target in (tmp_path / "used", tmp_path / "used" / "notes.txt"):
        with pytest.raises(DirectoryNotEmptyError):
            restore_backup(backup, target)
    assert contents(tmp_path / "used") == {"notes.txt": b"mine"}
    with pytest.raises(BackupUrlError):
        restore_backup(backup, backup / "inside")


def test_restore_onto_a_disk_that_is_too_small_fails_before_the_download(backup, tmp_path, monkeypatch):
    usage = shutil.disk_usage(tmp_path)._replace(free=10)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    with pytest.raises(OSError, match="only 10 are free"):
        restore_backup(backup, tmp_path / "restored")
    assert not (tmp_path / "restored").exists()


def test_restore_accepts_a_new_mount_point(backup, tmp_path):
    (tmp_path / "mounted" / "lost+found").mkdir(parents=True)
    restore_backup(backup, tmp_path / "mounted")
    assert values(tmp_path / "mounted", "orders") == [b"1", b"2", b"3"]


def test_broker_rejects_an_interrupted_restore_and_a_new_restore_replaces_it(backup, tmp_path):
    (tmp_path / "data" / ".restoring" / "topic=orders-part=0").mkdir(parents=True)

    with pytest.raises(ConfigError, match="interrupted"):
        Broker(tmp_path / "data").start()
    restore_backup(backup, tmp_path / "data")
    assert values(tmp_path / "data", "orders") == [b"1", b"2", b"3"]


def test_broker_does_not_take_a_backup_for_a_data_directory(backup):
    before = contents(backup)
    with pytest.raises(ConfigError, match="holds a backup"):
        Broker(backup).start()
    assert contents(backup) == before


def test_location_without_a_backup_is_not_found(tmp_path):
    (tmp_path / "photos").mkdir()
    (tmp_path / "photos" / "cat.jpg").touch()
    for location in (tmp_path / "photos", tmp_path / "missing"):
        with pytest.raises(NotFoundError):
            restore_backup(location, tmp_path / "restored")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["photos"]


def test_create_rejects_a_running_broker_and_a_directory_without_a_broker(tmp_path):
    with Broker(tmp_path / "data"), pytest.raises(DirectoryLockedError):
        create_backup(tmp_path / "backup", tmp_path / "data")
    with pytest.raises(NotFoundError):
        create_backup(tmp_path / "backup", tmp_path / "typo")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["data"]


@pytest.mark.parametrize(
    "url",
    [
        "",
        "ftp://bucket/a",
        "dbfs:/a",
        "file://backups/a",
        "s3://",
        "s3:/bucket",
        "s3://key:secret@bucket",
        "s3://b/../a",
    ],
)
def test_invalid_url_is_rejected_without_repeating_a_secret(url):
    with pytest.raises(BackupUrlError) as raised:
        list_cuts(url)
    assert "secret@" not in str(raised.value)
