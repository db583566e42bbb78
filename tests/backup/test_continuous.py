"""A running broker's backup: increments, pruning, failures of the target, and other writers."""

import itertools
import os
import random
import re
import shlex
import shutil
import threading

import pytest

from exactlog.backup import (
    BackupConflictError,
    BackupUnavailableError,
    BackupUrlError,
    continuous,
    create_backup,
    list_cuts,
    partition_copy,
    restore_backup,
    verify_backup,
)
from exactlog.backup.directory_store import DirectoryStore
from exactlog.cli.main import main
from exactlog.core.backup.planning import EXTENT_BYTES_MAX
from exactlog.core.model.ids import ZERO_UUID
from exactlog.errors import ConfigError, DamageError, UnavailableError
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.testing import Broker
from tests.backup.support import (
    assert_no_damage,
    back_up_now,
    backed_up_broker,
    contents,
    delete_topic,
    values,
)
from tests.support.memory_peak import allocated_bytes
from tests.support.raw_client import RawClient, Topic, batch_of
from tests.support.waiting import wait_until
from tests.support.watching import wait_published

KIB = 1024
HOUR_MS = 3_600_000
ORDERS = Topic("orders", ZERO_UUID)


@pytest.fixture
def url(tmp_path):
    return tmp_path / "backup"


@pytest.fixture
def restored(url, tmp_path):
    """Return a function that restores the newest cut and returns the values of `orders`."""
    numbers = itertools.count()

    def restore(location=url):
        target = tmp_path / f"restored-{next(numbers)}"
        restore_backup(location, target)
        assert_no_damage(target)
        return values(target, "orders")

    return restore


def stored_bytes(url):
    return sum(path.stat().st_size for path in url.rglob("*") if path.is_file())


def write(broker, *new_values):
    with RawClient(broker.port) as raw:
        if not (broker.data_dir / "topic=orders-part=0").exists():
            raw.create_topic("orders")
        for value in new_values:
            assert raw.produce(ORDERS, batch_of(value)).error_code == 0


def test_cuts_upload_only_new_bytes_even_after_a_restart_and_none_while_idle(tmp_path, url, restored):
    old = random.Random(1).randbytes(500 * KIB)
    with backed_up_broker(tmp_path / "data", url) as broker:
        write(broker, old)
        wait_published(broker)
        cut = back_up_now(broker.bootstrap_servers)
        assert back_up_now(broker.bootstrap_servers) == cut
        objects = len(contents(url))
        write(broker, b"second")
        back_up_now(broker.bootstrap_servers)
        assert len(contents(url)) == objects + 2, "one manifest and one data object"
        broker.restart()
        write(broker, b"at shutdown")
    assert stored_bytes(url) < 520 * KIB
    assert restored() == [old, b"second", b"at shutdown"]


@pytest.mark.slow
def test_interval_takes_cuts_and_the_age_metric_follows_them(tmp_path, url, restored):
    with backed_up_broker(tmp_path / "data", url, backup_interval_ms=HOUR_MS) as broker:
        back_up_now(broker.bootstrap_servers)
        write(broker, b"a")
        broker.clock.advance_ms(HOUR_MS // 2)
        assert broker.metrics()["exactlog_backup_age_seconds"] >= 1_800
        broker.clock.advance_ms(HOUR_MS // 2)
        wait_until(lambda: broker.metrics()["exactlog_backup_age_seconds"] < 1_800)
        assert restored() == [b"a"]


def age_s(broker):
    return broker.metrics()["exactlog_backup_age_seconds"]


def fail_request(*_):
    raise BackupUnavailableError("the disk is not mounted")


def test_age_survives_a_restart_while_the_target_is_unreachable(tmp_path, url, monkeypatch):
    with backed_up_broker(tmp_path / "data", url) as broker:
        back_up_now(broker.bootstrap_servers)
        broker.clock.advance_ms(HOUR_MS)
        back_up_now(broker.bootstrap_servers)  # The broker is idle, so the newest manifest stays an hour old.
        back_up_now(broker.bootstrap_servers)
        monkeypatch.setattr(DirectoryStore, "sizes", fail_request)
        monkeypatch.setattr(DirectoryStore, "create", fail_request)
        write(broker, b"not backed up")
        broker.clock.advance_ms(HOUR_MS)
        broker.kill()
        broker.restart()
        assert 3_600 <= age_s(broker) < 3_900

        monkeypatch.undo()
        back_up_now(broker.bootstrap_servers)
        assert age_s(broker) < 300

    monkeypatch.setattr(DirectoryStore, "sizes", fail_request)
    with backed_up_broker(tmp_path / "data", tmp_path / "unreachable") as broker:
        assert age_s(broker) > 1e9, "the age of the backup at another URL does not count"


@pytest.mark.slow
def test_age_ignores_the_cuts_of_another_broker(tmp_path, url, monkeypatch):
    with backed_up_broker(tmp_path / "other", url):
        pass
    with Broker(tmp_path / "data"):
        pass
    monkeypatch.setattr(DirectoryStore, "sizes", fail_request)
    with backed_up_broker(tmp_path / "data", url) as broker:
        monkeypatch.undo()
        with pytest.raises(UnavailableError, match="holds a backup of cluster"):
            back_up_now(broker.bootstrap_servers)
        assert age_s(broker) > 1e9


def test_command_that_startup_advises_after_a_loss_restores_the_broker(tmp_path, url, restored):
    data_dir = tmp_path / "my data"
    with backed_up_broker(data_dir, url) as broker:
        write(broker, b"a")
    shutil.rmtree(data_dir)

    for _ in range(2):  # a container engine starts it again
        with pytest.raises(BackupConflictError) as raised:
            backed_up_broker(data_dir, url).start()
    assert [main(shlex.split(each)) for each in re.findall(r"`exactlog (.*?)`", raised.value.hint)] == [0]

    with backed_up_broker(data_dir, url) as broker:
        write(broker, b"b")
    assert restored() == [b"a", b"b"]


def test_pruning_frees_deleted_data_and_keeps_old_objects_that_are_needed(tmp_path, url, restored):
    settings = {"backup_retention_ms": HOUR_MS, "connections_max_idle_ms": 24 * HOUR_MS}
    with backed_up_broker(tmp_path / "data", url, **settings) as broker, RawClient(broker.port) as raw:
        write(broker, b"oldest")
        raw.produce(raw.create_topic("large"), batch_of(random.Random(1).randbytes(900 * KIB)))
        with_large = back_up_now(broker.bootstrap_servers)
        broker.clock.advance_ms(2 * HOUR_MS)
        delete_topic(raw, "large")
        back_up_now(broker.bootstrap_servers)
        wait_until(lambda: list_cuts(url)[0].cut == with_large)
        assert verify_backup(url, cut=with_large).records == 2, "a restore to an hour ago needs this cut"
        for _ in range(2):
            back_up_now(broker.bootstrap_servers)
            broker.clock.advance_ms(2 * HOUR_MS)
        back_up_now(broker.bootstrap_servers)
        wait_until(lambda: stored_bytes(url) < 10 * KIB)
    assert restored() == [b"oldest"]


def test_backup_restores_after_a_kill_between_any_two_requests(tmp_path, url, monkeypatch, restored):
    """Copies the backup after each request that changes it, which is what a kill at that moment would leave."""
    states, written, confirmed = [], [], []

    def copying(request):
        def call(store, *arguments):
            result = request(store, *arguments)
            copy = shutil.copytree(url, tmp_path / f"state-{len(states)}", copy_function=os.link)
            states.append((copy, list(confirmed)))
            return result

        return call

    delete_one = copying(DirectoryStore.delete)
    with monkeypatch.context() as patch:
        patch.setattr(DirectoryStore, "create", copying(DirectoryStore.create))
        patch.setattr(DirectoryStore, "delete", lambda store, names: [delete_one(store, [name]) for name in names])
        with backed_up_broker(tmp_path / "data", url, backup_retention_ms=0) as broker:
            for number in range(3):
                written.append(b"%d" % number)
                write(broker, written[-1])
                back_up_now(broker.bootstrap_servers)
                confirmed.append(written[-1])
    assert len(states) > 12
    for state, required in states:
        if required:
            verify_backup(state)
            assert restored(state) in (written[:count] for count in range(len(required), 4))
    for state, _ in states[::3]:
        create_backup(state, tmp_path / "data")
        assert restored(state) == written


@pytest.mark.sample(2)
@pytest.mark.parametrize("takes_effect", [False, True], ids=["request-lost", "response-lost"])
@pytest.mark.parametrize("failing", ["data", "cuts"])
def test_cut_after_a_failed_request_is_complete(tmp_path, url, monkeypatch, restored, *, failing, takes_effect):
    create = DirectoryStore.create

    def fail(store, name, content):
        if not name.startswith(failing):
            return create(store, name, content)
        if takes_effect:
            create(store, name, content)
        raise BackupUnavailableError("the connection was reset")

    with backed_up_broker(tmp_path / "data", url) as broker:
        write(broker, b"a")
        back_up_now(broker.bootstrap_servers)
        write(broker, b"b")
        monkeypatch.setattr(DirectoryStore, "create", fail)
        with pytest.raises(UnavailableError, match="connection was reset"):
            back_up_now(broker.bootstrap_servers)
        monkeypatch.undo()
        assert broker.metrics()["exactlog_backup_failures_total"] >= 1
        write(broker, b"c")
        back_up_now(broker.bootstrap_servers)
        assert restored() == [b"a", b"b", b"c"]
    verify_backup(url)


@pytest.mark.slow
def test_hanging_target_delays_neither_writes_nor_retention_nor_shutdown(tmp_path, url, monkeypatch, restored):
    is_hanging, is_released, create = threading.Event(), threading.Event(), DirectoryStore.create

    def hang(store, name, content):
        is_hanging.set()
        is_released.wait()
        return create(store, name, content)

    monkeypatch.setattr(continuous, "LAST_CUT_S", 0.01)
    settings = {"segment_bytes": 1024, "file_delete_delay_ms": 0, "backup_interval_ms": 100}
    first_segment = tmp_path / "data" / "topic=orders-part=0" / f"{0:020d}.log"
    try:
        with backed_up_broker(tmp_path / "data", url, **settings) as broker, RawClient(broker.port) as raw:
            monkeypatch.setattr(DirectoryStore, "create", hang)
            write(broker, bytes(1_000))
            wait_until(is_hanging.is_set)
            write(broker, bytes(1_000), b"kept")
            raw.delete_records(ORDERS, 2)
            wait_until(lambda: broker.clock.advance_ms(1_000) or not first_segment.exists())
    finally:
        is_released.set()
        monkeypatch.undo()
    with backed_up_broker(tmp_path / "data", url):
        pass
    assert restored() == [b"kept"]


def test_topic_that_is_replaced_during_an_upload_is_not_mixed_with_its_successor(tmp_path, url, monkeypatch, restored):
    with backed_up_broker(tmp_path / "data", url) as broker, RawClient(broker.port) as raw:
        write(broker, b"old")
        wait_published(broker)
        back_up_now(broker.bootstrap_servers)
        write(broker, b"old")
        wait_published(broker)
        list_delta_log = partition_copy._list_delta_log

        def replace_topic_first(source, cut):
            monkeypatch.undo()
            delete_topic(raw, "orders")
            for _ in range(2):
                write(broker, b"new")
                wait_published(broker)
            return list_delta_log(source, cut)

        monkeypatch.setattr(partition_copy, "_list_delta_log", replace_topic_first)
        back_up_now(broker.bootstrap_servers)
        assert restored() == [b"new", b"new"]
    verify_backup(url)


@pytest.mark.parametrize("lost", ["", "data"], ids=["everything", "data-objects"])
def test_broker_uploads_again_what_the_target_has_lost(tmp_path, url, restored, lost):
    with backed_up_broker(tmp_path / "data", url, backup_retention_ms=-1) as broker:
        write(broker, b"a")
        back_up_now(broker.bootstrap_servers)
        shutil.rmtree(url / lost)
        if not lost:
            with pytest.raises(UnavailableError, match="disappeared"):
                back_up_now(broker.bootstrap_servers)
        broker.clock.advance_ms(HOUR_MS)
        back_up_now(broker.bootstrap_servers)
        assert restored() == [b"a"]


def test_offline_partition_fails_the_cut_and_keeps_the_stored_ones(tmp_path, url, restored):
    with backed_up_broker(tmp_path / "data", url) as broker:
        write(broker, b"a")
    (tmp_path / "data" / "topic=orders-part=0" / f"{0:020d}.log").unlink()

    broker = backed_up_broker(tmp_path / "data", url, backup_retention_ms=0)
    with broker, pytest.raises(UnavailableError, match="orders-0 is offline"):
        back_up_now(broker.bootstrap_servers)
    assert restored() == [b"a"]


@pytest.mark.slow
def test_damaged_newest_manifest_stops_the_backup_but_not_the_broker(tmp_path, url, restored):
    with backed_up_broker(tmp_path / "data", url) as broker:
        back_up_now(broker.bootstrap_servers)
        write(broker, b"a")
    newest = max((url / "cuts").iterdir())
    newest.write_bytes(b"torn")
    before = contents(url)

    with backed_up_broker(tmp_path / "data", url) as broker:
        with pytest.raises(UnavailableError, match=newest.name):
            back_up_now(broker.bootstrap_servers)
        assert contents(url) == before
        newest.unlink()
    assert restored() == [b"a"]


def test_backup_now_names_the_missing_setting():
    with Broker() as broker, pytest.raises(ConfigError) as raised:
        back_up_now(broker.bootstrap_servers)
    assert "backup.url" in raised.value.hint


def test_other_broker_and_restored_copy_cannot_start_on_the_url(tmp_path, url, monkeypatch):
    monkeypatch.setattr(continuous, "STARTUP_CHECK_S", 60)
    with backed_up_broker(tmp_path / "data", url) as broker:
        write(broker, b"a")
    restore_backup(url, tmp_path / "copy")
    with Broker(tmp_path / "other"):
        pass
    before = contents(url)

    for name in ("other", "copy"):
        with pytest.raises(BackupConflictError):
            backed_up_broker(tmp_path / name, url).start()
        with pytest.raises(BackupConflictError):
            create_backup(url, tmp_path / name)
    with pytest.raises(BackupConflictError):
        create_backup(url, tmp_path / "other", take_over=True)
    assert contents(url) == before


def test_location_with_other_files_or_in_the_data_directory_is_rejected(tmp_path, url, monkeypatch):
    monkeypatch.setattr(continuous, "STARTUP_CHECK_S", 60)
    url.mkdir()
    (url / "notes.txt").touch()

    with pytest.raises(BackupConflictError):
        backed_up_broker(tmp_path / "data", url).start()
    assert contents(url) == {"notes.txt": b""}
    with pytest.raises(BackupUrlError):
        backed_up_broker(tmp_path / "data", tmp_path / "data" / "backup").start()


def test_store_that_ignores_conditional_writes_is_rejected(tmp_path, url, monkeypatch):
    monkeypatch.setattr(continuous, "STARTUP_CHECK_S", 60)
    monkeypatch.setattr(DirectoryStore, "create", lambda *_: True)
    with pytest.raises(BackupUrlError, match="conditional"):
        backed_up_broker(tmp_path / "data", url).start()


def test_old_copy_of_the_directory_cannot_continue_the_backup(tmp_path, url, restored):
    with backed_up_broker(tmp_path / "data", url) as broker:
        write(broker, b"a")
        wait_published(broker)
        back_up_now(broker.bootstrap_servers)
        shutil.copytree(tmp_path / "data", tmp_path / "old")
        write(broker, b"b")

    with pytest.raises(BackupConflictError, match="old copy"):
        create_backup(url, tmp_path / "old")
    assert restored() == [b"a", b"b"]


def test_take_over_continues_the_backup_from_a_restore_and_fences_the_old_broker(tmp_path, url, restored):
    with backed_up_broker(tmp_path / "data", url) as old:
        write(old, b"shared")
        fork = back_up_now(old.bootstrap_servers)
        write(old, b"lost..")
        before_take_over = back_up_now(old.bootstrap_servers)
        restore_backup(url, tmp_path / "new", cut=fork)
        with Broker(tmp_path / "new", config={"retention.ms": -1}) as new:
            write(new, b"forked", b"longer")

        create_backup(url, tmp_path / "new", take_over=True)

        with pytest.raises(UnavailableError, match="another data directory"):
            back_up_now(old.bootstrap_servers)
    with backed_up_broker(tmp_path / "new", url) as new:
        write(new, b"later")
    assert restored() == [b"shared", b"forked", b"longer", b"later"]
    restore_backup(url, tmp_path / "earlier", cut=before_take_over)
    assert values(tmp_path / "earlier", "orders") == [b"shared", b"lost.."]


@pytest.mark.slow
def test_backup_leaves_room_on_the_disk_of_the_data_directory(tmp_path, url, monkeypatch):
    with backed_up_broker(tmp_path / "data", url) as broker:
        back_up_now(broker.bootstrap_servers)
        write(broker, b"a")
        usage = shutil.disk_usage(tmp_path)._replace(free=1_000_000)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
        with pytest.raises(UnavailableError, match="reserved"):
            back_up_now(broker.bootstrap_servers)


@pytest.mark.slow
def test_cuts_keep_the_versions_of_a_table_that_is_packed_meanwhile(tmp_path, url, restored):
    settings = {"commit_engine": "files", "delta_versions_keep": 10, "delta_checkpoint_min_interval_ms": 0}
    expected = [b"%d" % number for number in range(2_100)]
    with backed_up_broker(tmp_path / "data", url, backup_interval_ms=100, **settings) as broker:
        write(broker, *expected)
    assert restored() == expected
    table = open_table(tmp_path / "restored-0" / "topic=orders-part=0")
    assert [record.value for record in table.read(as_of_version=1_500)] == expected[:1_500]
    assert len(list((tmp_path / "restored-0").glob("*/_delta_log/*.compacted.json"))) < 15
    cuts = list_cuts(url)  # A slower machine takes more of them.
    for cut in cuts[:: max(1, len(cuts) // 6)]:
        verify_backup(url, cut=cut.cut)


def test_cut_is_not_outdated_by_the_versions_that_follow_it(tmp_path, url, restored, monkeypatch):
    settings = {"commit_engine": "files", "delta_checkpoint_min_interval_ms": 0}
    update, attempts = partition_copy.PartitionCopy.update, []
    with backed_up_broker(tmp_path / "data", url, **settings) as broker:
        write(broker, *[b"before"] * 12)
        back_up_now(broker.bootstrap_servers)

        def update_slowly(copy, filesystem, cut, *others, **options):
            attempts.append(cut.version)
            if len(attempts) == 1:
                write(broker, *[b"meanwhile"] * 30)
            update(copy, filesystem, cut, *others, **options)

        write(broker, b"before")
        monkeypatch.setattr(partition_copy.PartitionCopy, "update", update_slowly)
        back_up_now(broker.bootstrap_servers)

        assert attempts == [13]
        assert restored() == [b"before"] * 13


@pytest.mark.own_process
@pytest.mark.slow
def test_memory_of_a_backup_and_a_restore_does_not_grow_with_the_data(tmp_path):
    block, names = random.Random(1).randbytes(1_000_000), itertools.count()
    with Broker(tmp_path / "data", config={"flush.mode": "commit", "retention.ms": -1}) as broker:
        write(broker, *[block] * 160)

    assert (
        allocated_bytes(lambda: create_backup(tmp_path / f"b{next(names)}", tmp_path / "data")) < 6 * EXTENT_BYTES_MAX
    )
    assert allocated_bytes(lambda: restore_backup(tmp_path / "b0", tmp_path / f"r{next(names)}")) < 6 * EXTENT_BYTES_MAX
    assert values(tmp_path / "r2", "orders") == [block] * 160


def test_lost_objects_are_replaced_and_pruning_resumes_after_one_warning(tmp_path, url, restored, caplog):
    with backed_up_broker(tmp_path / "data", url, backup_retention_ms=HOUR_MS) as broker:

        def back_up_after(delay_ms):
            broker.clock.advance_ms(delay_ms)
            return back_up_now(broker.bootstrap_servers)

        write(broker, b"a")
        back_up_now(broker.bootstrap_servers)
        for path in (url / "data").iterdir():
            path.unlink()
        for _ in range(2):
            assert verify_backup(url, cut=back_up_after(HOUR_MS // 4)).records == 1
        with pytest.raises(DamageError):
            verify_backup(url)
        back_up_after(2 * HOUR_MS)
        assert verify_backup(url).records == 1
    assert [each.levelname for each in caplog.records if "prun" in each.msg] == ["WARNING"]
    assert restored() == [b"a"]
