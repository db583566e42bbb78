"""A backup stays restorable when another writer, retention or a failure gets in between two of its steps."""

import os
import shutil
import threading
from pathlib import Path

import pytest

from exactlog.backup import (
    BackupUnavailableError,
    DirectoryNotEmptyError,
    create_backup,
    list_cuts,
    restore_backup,
    verify_backup,
)
from exactlog.backup.directory_store import DirectoryStore
from exactlog.backup.partition_copy import PartitionCopy
from exactlog.backup.reader import BackupReader
from exactlog.backup.restore import restore_missing_directory
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.errors import UnavailableError
from exactlog.storage.engines.files_engine import FilesEngine
from exactlog.storage.engines.port import WriteFailed
from exactlog.storage.fs.filesystem import OsFile
from tests.backup import test_continuous
from tests.backup.support import back_up_now, backed_up_broker, delete_topic, producer_of, values
from tests.backup.test_continuous import HOUR_MS, KIB, ORDERS, write
from tests.support.held_timers import hold_publications
from tests.support.interference import before_next_call
from tests.support.raw_client import RawClient
from tests.support.waiting import TIMEOUT_S, wait_until
from tests.support.watching import wait_published

FIRST_SEGMENT = f"topic=orders-part=0/{0:020d}.log"

url = test_continuous.url
restored = test_continuous.restored


@pytest.fixture
def data_dir(tmp_path):
    return tmp_path / "data"


def write_versions(broker, *new_values):
    for value in new_values:
        write(broker, value)
        wait_published(broker)


def write_and_back_up(broker, *new_values):
    write_versions(broker, *new_values)
    return back_up_now(broker.bootstrap_servers)


def write_and_stop(data_dir, *new_values):
    with backed_up_broker(data_dir, "") as broker:
        write_versions(broker, *new_values)


def is_manifest(_store, name, _content):
    return name.startswith("cuts/")


# --- other writers and other histories --------------------------------------------------------------------------------


def test_broker_that_loses_the_race_for_a_manifest_reports_no_backup(tmp_path, data_dir, url, restored):
    def take_over():
        restore_backup(url, tmp_path / "new", take_over=True)

    with backed_up_broker(data_dir, url) as broker:
        write_and_back_up(broker, b"a")
        with (
            before_next_call(DirectoryStore, "create", take_over, when=is_manifest),
            pytest.raises(UnavailableError, match="another data directory"),
        ):
            write_and_back_up(broker, b"b")
    assert restored() == [b"a"]


def test_replaced_broker_prunes_nothing(tmp_path, data_dir, url):
    with backed_up_broker(data_dir, url, backup_retention_ms=HOUR_MS) as broker:
        write_and_back_up(broker, b"a")
        restore_backup(url, tmp_path / "new", take_over=True)
        cuts = list_cuts(url)
        broker.clock.advance_ms(2 * HOUR_MS)
        with pytest.raises(UnavailableError):
            back_up_now(broker.bootstrap_servers)
    assert list_cuts(url) == cuts


def test_stalled_cut_that_arrives_after_its_number_was_pruned_costs_no_later_cut(tmp_path, data_dir, url, restored):
    def take_over_and_prune():
        restore_backup(url, tmp_path / "new", take_over=True)
        write_and_stop(tmp_path / "new", b"b")
        create_backup(url, tmp_path / "new", retention_ms=0)

    with backed_up_broker(data_dir, url) as stalled, RawClient(stalled.port) as raw:
        write_and_back_up(stalled, b"a")
        delete_topic(raw, "orders")
        with before_next_call(DirectoryStore, "create", take_over_and_prune):
            back_up_now(stalled.bootstrap_servers)

    create_backup(url, tmp_path / "new", retention_ms=HOUR_MS)

    assert restored() == [b"a", b"b"]


@pytest.mark.parametrize("forked", [[b"forked"], [b"forked", b"longer"]], ids=["same-version", "later-version"])
def test_take_over_replaces_other_records_of_the_same_size(tmp_path, data_dir, url, restored, forked):
    write_and_stop(data_dir, b"shared")
    fork = shutil.copytree(data_dir, tmp_path / "fork")
    write_and_stop(data_dir, b"lost..")
    create_backup(url, data_dir)
    write_and_stop(fork, *forked)

    create_backup(url, fork, take_over=True)

    assert restored() == [b"shared", *forked]


def test_take_over_replaces_records_that_had_no_version(tmp_path, data_dir, url, restored, monkeypatch):
    with backed_up_broker(data_dir, url) as broker, monkeypatch.context() as patch:
        restore_backup(url, tmp_path / "fork", cut=write_and_back_up(broker, b"shared"))
        hold_publications(patch)
        write(broker, b"lost..")
        back_up_now(broker.bootstrap_servers)
        broker.kill()
    write_and_stop(tmp_path / "fork", b"forked")

    create_backup(url, tmp_path / "fork", take_over=True)

    assert restored() == [b"shared", b"forked"]


def test_recreated_topic_is_not_taken_for_lost_records(data_dir, url, restored):
    write_and_stop(data_dir, b"old", b"old")
    create_backup(url, data_dir)
    with backed_up_broker(data_dir, "") as broker, RawClient(broker.port) as raw:
        delete_topic(raw, "orders")
        write(broker, b"new")

    create_backup(url, data_dir)

    assert restored() == [b"new"]


def test_directory_still_owns_its_backup_after_many_failed_runs(data_dir, url, restored):
    write_and_stop(data_dir, b"a")
    create_backup(url, data_dir)
    write_and_stop(data_dir, b"b")
    for _ in range(20):
        with (
            before_next_call(DirectoryStore, "create", test_continuous.fail_request, when=is_manifest),
            pytest.raises(BackupUnavailableError),
        ):
            create_backup(url, data_dir)

    create_backup(url, data_dir)

    assert restored() == [b"a", b"b"]


def test_upload_sends_no_further_object_after_its_broker_has_stopped(data_dir, url):
    def stall():
        uploading.append(threading.current_thread())
        has_stopped.wait(TIMEOUT_S)

    uploading = []
    has_stopped = threading.Event()
    with backed_up_broker(data_dir, url, backup_interval_ms=HOUR_MS) as broker:
        back_up_now(broker.bootstrap_servers)
        before = set(url.glob("*/*"))
        write(broker, *[bytes(900 * KIB)] * 14)  # These fill two objects.
        with before_next_call(DirectoryStore, "create", stall):
            broker.clock.advance_ms(HOUR_MS)
            (thread,) = wait_until(lambda: uploading)
            broker.kill()
    has_stopped.set()
    thread.join(TIMEOUT_S)

    assert len(set(url.glob("*/*")) - before) == 1


# --- files that change ------------------------------------------------------------------------------------------------


def test_corrupt_segment_does_not_replace_its_intact_copy(data_dir, url, restored):
    with backed_up_broker(data_dir, url) as broker:
        write_and_back_up(broker, b"intact")
        segment = data_dir / FIRST_SEGMENT
        segment.write_bytes(segment.read_bytes().replace(b"intact", b"rotten"))

        with pytest.raises(UnavailableError, match="has changed"):  # noqa: PT012  one of the cuts merges the extents
            for _ in range(20):
                write_and_back_up(broker, b"later")
    assert restored()[0] == b"intact"


def test_cut_is_taken_again_if_a_segment_is_deleted_before_its_upload(data_dir, url, restored):
    def trim():
        with RawClient(broker.port) as raw:
            raw.delete_records(ORDERS, 2)
        wait_until(lambda: broker.clock.advance_ms(1_000) or not (data_dir / FIRST_SEGMENT).exists())

    with backed_up_broker(data_dir, url, segment_bytes=KIB, file_delete_delay_ms=0) as broker:
        write_and_back_up(broker, b"first")
        with before_next_call(PartitionCopy, "update", trim):
            write_and_back_up(broker, b"second", bytes(900))
        assert restored() == [bytes(900)]


def test_cut_directly_after_a_trim_restores(data_dir, url, restored):
    with backed_up_broker(data_dir, url, segment_bytes=KIB) as broker, RawClient(broker.port) as raw:
        write_versions(broker, bytes(900), b"kept")
        raw.delete_records(ORDERS, 1)
        write_and_back_up(broker, b"later")
        assert restored() == [b"kept", b"later"]


def test_lost_commit_file_fails_the_cut_and_keeps_the_stored_ones(data_dir, url, restored):
    with backed_up_broker(data_dir, url) as broker:
        write_and_back_up(broker, b"a")
        write_versions(broker, b"b")
        (data_dir / f"topic=orders-part=0/_delta_log/{2:020d}.json").unlink()

        with pytest.raises(UnavailableError, match="version 2 is missing"):
            back_up_now(broker.bootstrap_servers)
        broker.kill()
    assert restored() == [b"a"]


def test_object_is_synced_before_it_gets_its_name(url, monkeypatch):
    def note_and_sync(file):
        sync(file)
        synced.append(Path(file.path).read_bytes())

    sync = OsFile.sync
    synced = []
    synced_before_link = []
    monkeypatch.setattr(OsFile, "sync", note_and_sync)
    with before_next_call(os, "link", lambda: synced_before_link.extend(synced)):
        DirectoryStore(url).create("data/object", b"content")

    assert b"content" in synced_before_link


# --- pruning ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("retention_ms", [HOUR_MS, -1])
def test_old_cut_is_kept_until_its_successor_is_older_than_the_retention(data_dir, url, retention_ms):
    with backed_up_broker(data_dir, url, backup_retention_ms=retention_ms) as broker:
        old = write_and_back_up(broker, b"a")
        broker.clock.advance_ms(2 * HOUR_MS)
        write_and_back_up(broker, b"b")
        broker.clock.advance_ms(HOUR_MS // 2)
        back_up_now(broker.bootstrap_servers)

    assert verify_backup(url, cut=old).records == 1


# --- restores ---------------------------------------------------------------------------------------------------------


def test_restore_rejects_a_directory_that_a_broker_has_used_since_the_first_check(tmp_path, data_dir, url):
    write_and_stop(data_dir, b"backed up")
    create_backup(url, data_dir)
    target = tmp_path / "target"

    with (
        before_next_call(BackupReader, "choose", lambda: write_and_stop(target, b"new")),
        pytest.raises(DirectoryNotEmptyError),
    ):
        restore_backup(url, target)

    assert values(target, "orders") == [b"new"]


def test_cut_at_shutdown_commits_a_transaction_that_lacks_a_marker(tmp_path, data_dir, url, monkeypatch):
    def fail_second_topic(engine, write):
        return WriteFailed("disk full", 0) if write.name == "second-0" else commit(engine, write)

    commit = FilesEngine._commit_partition
    with backed_up_broker(data_dir, url, commit_engine="files") as broker, RawClient(broker.port) as raw:
        producer = producer_of(raw, "bank")
        producer.produce((raw.create_topic("first"), 0, b"paid"), (raw.create_topic("second"), 0, b"paid"))
        monkeypatch.setattr(FilesEngine, "_commit_partition", fail_second_topic)
        producer.end()
        wait_until(lambda: values(data_dir, "first"))
    monkeypatch.undo()

    restore_backup(url, tmp_path / "restored")

    assert values(tmp_path / "restored", "first") == values(tmp_path / "restored", "second") == [b"paid"]


def test_restore_if_missing_restores_only_a_lost_directory_and_continues_its_backup(data_dir, url, restored):
    def serve(value):
        restore_missing_directory(BrokerConfig(data_dir=data_dir, backup_url=str(url)))
        with backed_up_broker(data_dir, url) as broker:
            write_and_back_up(broker, value)

    serve(b"first start")
    serve(b"restart")
    shutil.rmtree(data_dir)
    serve(b"after the loss")

    assert restored() == [b"first start", b"restart", b"after the loss"]
