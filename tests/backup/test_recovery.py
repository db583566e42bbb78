"""Recovery in one step, and the reports of a backup that has stopped."""

import json
import re
import shlex
import shutil
import tempfile
import threading
from types import SimpleNamespace

import pytest
from confluent_kafka import Consumer

from exactlog.backup import BackupConflictError, BackupUnavailableError, create_backup, restore_backup
from exactlog.backup.directory_store import DirectoryStore
from exactlog.backup.location import open_store
from exactlog.backup.reader import BackupReader
from exactlog.backup.writer import BackupWriter
from exactlog.cli.main import main
from exactlog.cluster.admin import detach_directory, init_cluster
from exactlog.cluster.protocol.state_store import MemoryStateStore
from exactlog.errors import UnavailableError
from exactlog.journal import NO_STREAM, Journals
from exactlog.testing import Broker, Cluster
from tests.backup.support import back_up_now, backed_up_broker, delete_topic, producer_of, records, values
from tests.support.raw_client import RawClient, batch_of
from tests.support.raw_transactions import ABORT
from tests.support.waiting import wait_until


@pytest.fixture
def url(tmp_path):
    return tmp_path / "backup"


@pytest.fixture
def run(capfd):
    def run(broker, *arguments):
        capfd.readouterr()
        code = main([*map(str, arguments), "-b", broker.bootstrap_servers, "--json"])
        return code, json.loads(capfd.readouterr().out or "null")

    return run


def deny(*_):
    raise BackupUnavailableError("AccessDenied")


def test_take_over_fences_the_old_broker_and_a_failed_one_leaves_no_directory(tmp_path, url, monkeypatch):
    with backed_up_broker(tmp_path / "old", url) as old:
        back_up_now(old.bootstrap_servers)
        monkeypatch.setattr(DirectoryStore, "create", deny)
        with pytest.raises(BackupUnavailableError):
            restore_backup(url, tmp_path / "new", take_over=True)
        assert not (tmp_path / "new").exists()
        monkeypatch.undo()

        restore_backup(url, tmp_path / "new", take_over=True)

        with pytest.raises(UnavailableError, match="another data directory"):
            back_up_now(old.bootstrap_servers)
    with backed_up_broker(tmp_path / "new", url) as new:
        assert back_up_now(new.bootstrap_servers) == 3


def test_restore_whose_topic_creation_times_out_names_the_topic(tmp_path, url, monkeypatch, capfd):
    async def time_out(*_):
        raise UnavailableError("no response")

    monkeypatch.setattr("exactlog.cli.commands.backup.create_for_restore", time_out)
    with backed_up_broker(tmp_path / "data", url) as broker:
        broker.produce("orders", b"x")
        back_up_now(broker.bootstrap_servers)

        assert main(
            ["backup", "restore", str(url), "--topic", "orders", "--as", "copy", "-b", broker.bootstrap_servers]
        )

    assert "if topic copy appears" in capfd.readouterr().err


def test_deleted_topic_returns_with_its_committed_records_timestamps_and_settings(tmp_path, url, run):
    large = bytes(1_500_000)
    with backed_up_broker(tmp_path / "data", url) as broker, RawClient(broker.port) as raw:
        settings = {"max_message_bytes": 2_000_000, "message_timestamp_type": "LogAppendTime"}
        topic = raw.create_topic("orders", partitions=2, **settings)
        raw.produce(topic, batch_of(b"trimmed", large))
        raw.delete_records(topic, 1)
        producer_of(raw, "unfinished").produce((topic, 1, b"open"))
        finished = producer_of(raw, "finished")
        finished.produce((topic, 1, b"aborted"))
        finished.end(ABORT)
        finished.produce((topic, 1, b"committed"))
        finished.end()
        cut = back_up_now(broker.bootstrap_servers)
        assert run(broker, "backup", "restore", url, "--topic", "orders")[0] == 4
        delete_topic(raw, "orders")
        back_up_now(broker.bootstrap_servers)

        assert run(broker, "backup", "restore", url, "--topic", "order")[0] == 3
        assert run(broker, "backup", "restore", url, "--topic", "orders", "--take-over")[0] == 2
        for naming in ([], ["--as", "copy"]):
            code, report = run(broker, "backup", "restore", url, "--topic", "orders", *naming)
            assert (code, report["cut"], report["records"]) == (0, cut, 2)

    restore_backup(url, tmp_path / "before", cut=cut)
    (original,) = records(tmp_path / "before", "orders", 1)
    reader = BackupReader(open_store(url))
    configs = {each.name: each.config for each in reader.catalog(reader.choose()).topics}
    for name in ("orders", "copy"):
        assert values(tmp_path / "data", name) == [large]
        (restored,) = records(tmp_path / "data", name, 1)
        assert (restored.value, restored.timestamp_ms) == (b"committed", original.timestamp_ms)
        assert configs[name] == {"max.message.bytes": "2000000", "message.timestamp.type": "LogAppendTime"}


def test_restored_topic_has_each_record_once_and_in_its_own_partition(tmp_path, url, run):
    # One key cannot hash to three partitions, and partition 0 needs two writes of the real size.
    written = [[bytes([number]) * 900_000 for number in range(7)], [], [b"two"], [b"three", b"three again"]]
    with backed_up_broker(tmp_path / "data", url) as broker:
        broker.create_topic("orders", partitions=len(written))
        for partition, partition_values in enumerate(written):
            for value in partition_values:
                broker.produce("orders", value, key=b"same", partition=partition)
        back_up_now(broker.bootstrap_servers)

        code, report = run(broker, "backup", "restore", url, "--topic", "orders", "--as", "copy")

    assert (code, report["records"]) == (0, 10)
    restored = [values(tmp_path / "data", "copy", partition) for partition in range(len(written))]
    assert list(map(len, restored)) == [7, 0, 1, 2]
    assert restored == written


@pytest.mark.parametrize("command", [["verify"], ["restore", "--topic", "orders", "--as", "copy"]])
@pytest.mark.parametrize("problem", ["unwritable", "full"])
def test_unusable_temporary_directory_names_the_work_dir_option(tmp_path, url, capfd, command, problem):
    with backed_up_broker(tmp_path / "data", url) as broker:
        broker.produce("orders", b"1")
        back_up_now(broker.bootstrap_servers)
        arguments = ["backup", *command, str(url), "-b", broker.bootstrap_servers]
        with pytest.MonkeyPatch.context() as patch:
            if problem == "full":
                full = SimpleNamespace(rmtree=shutil.rmtree, disk_usage=lambda _: SimpleNamespace(free=0))
                patch.setattr("exactlog.backup.restore.shutil", full)
            else:
                patch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
            assert main(arguments) == 1
        assert "--work-dir" in capfd.readouterr().err

        assert main([*arguments, "--work-dir", str(tmp_path)]) == 0


@pytest.mark.slow
def test_topic_of_an_event_journal_is_not_restored_with_other_offsets(tmp_path, url, run):
    with backed_up_broker(tmp_path / "data", url) as broker:
        with Journals.open_sync(f"kafka://{broker.bootstrap_servers}") as journals:
            journals["accounts", "a"].append([{"opened": True}], NO_STREAM)
        back_up_now(broker.bootstrap_servers)

        assert run(broker, "backup", "restore", url, "--topic", "accounts", "--as", "copy")[0] != 0
        assert run(broker, "topic", "describe", "copy")[0] == 3


@pytest.mark.parametrize("protocol", ["classic", pytest.param("consumer", marks=pytest.mark.slow)])
@pytest.mark.parametrize("source", ["backup", pytest.param("member", marks=pytest.mark.slow)])
def test_restore_forgets_group_members_but_a_later_restart_does_not(tmp_path, url, run, protocol, source):
    def join_and_stay(broker):
        """A static member does not leave its group when it closes."""
        config = {"group.id": "billing", "group.instance.id": "one", "group.protocol": protocol}
        consumer = Consumer(config | {"bootstrap.servers": broker.bootstrap_servers})
        consumer.subscribe(["orders"])
        wait_until(lambda: consumer.poll(0.01) or consumer.assignment())
        consumer.close()

    def count_members(broker):
        return len(run(broker, "group", "describe", "billing")[1]["members"])

    data_dir = tmp_path / "data"
    with backed_up_broker(data_dir, url) as broker:
        broker.create_topic("orders")
        join_and_stay(broker)
    if source == "backup":
        shutil.rmtree(data_dir)
        restore_backup(url, data_dir)
    else:
        init_cluster(data_dir, MemoryStateStore(), node_id=None)
        detach_directory(data_dir, None)

    with Broker(data_dir) as broker:
        broker.restart()
        assert count_members(broker) == 0
        join_and_stay(broker)
        broker.kill()
        broker.restart()
        assert count_members(broker) == 1


@pytest.mark.slow
def test_doctor_reports_each_way_in_which_a_backup_stops(tmp_path, url, run, monkeypatch):
    def verdict(broker):
        _, findings = run(broker, "doctor", "--data-dir", tmp_path / "probe")
        (finding,) = (each for each in findings if each["check"] == "backup")
        return finding["verdict"]

    with backed_up_broker(tmp_path / "data", url) as broker:
        back_up_now(broker.bootstrap_servers)
        assert verdict(broker) == "ok"
        with monkeypatch.context() as patch:
            patch.setattr(DirectoryStore, "exists", deny)
            assert run(broker, "backup", "now")[0] == 6
            assert verdict(broker) == "fail"

    url.rename(tmp_path / "unmounted")
    with backed_up_broker(tmp_path / "data", url) as broker:
        assert back_up_now(broker.bootstrap_servers) == 1
        assert (verdict(broker), broker.metrics()["exactlog_backup_lost"]) == ("fail", 1)
        shutil.rmtree(url)
        (tmp_path / "unmounted").rename(url)
        assert back_up_now(broker.bootstrap_servers) == 2
        assert (verdict(broker), broker.metrics()["exactlog_backup_lost"]) == ("ok", 0)

    with Broker(tmp_path / "data") as broker:
        assert verdict(broker) == "warn"
        assert run(broker, "backup", "now")[0] == 2


def test_lost_directory_does_not_start_empty_while_its_backup_is_unreadable(tmp_path, url, monkeypatch):
    with backed_up_broker(tmp_path / "lost", url) as broker:
        broker.create_topic("orders")
    with monkeypatch.context() as patch:
        patch.setattr(DirectoryStore, "sizes", deny)
        with pytest.raises(BackupUnavailableError, match="AccessDenied"), backed_up_broker(tmp_path / "new", url):
            pass

    assert restore_backup(url, tmp_path / "new", take_over=True).topics == 1


def test_command_that_a_conflict_with_another_cluster_advises_restores_the_broker(tmp_path, url):
    with backed_up_broker(tmp_path / "lost", url) as broker:
        broker.create_topic("orders")
    with Broker(tmp_path / "other"):
        pass
    with pytest.raises(BackupConflictError) as raised:
        create_backup(url, tmp_path / "other")

    (command,) = re.findall(r"`exactlog (.*?)`", raised.value.hint)
    values_of = {"URL": str(url), "DIR": str(tmp_path / "new")}
    assert main([values_of.get(word, word) for word in shlex.split(command)]) == 0
    with backed_up_broker(tmp_path / "new", url) as broker:
        assert "orders" in broker.describe()


def test_restore_of_a_recreated_topic_names_the_last_cut_of_the_deleted_one(tmp_path, url, capfd):
    with backed_up_broker(tmp_path / "data", url) as broker, RawClient(broker.port) as raw:
        last_cuts = []
        for count in (4, 3):
            topic = raw.create_topic("orders")
            for _ in range(count):
                raw.produce(topic, batch_of(b"a"))
                cut = back_up_now(broker.bootstrap_servers)
            last_cuts.append(cut)
            delete_topic(raw, "orders")
            back_up_now(broker.bootstrap_servers)
        restore = ["backup", "restore", str(url), "--topic", "orders", "-b", broker.bootstrap_servers]

        assert main(restore) == 0
        assert re.findall(r"--cut (\d+)", capfd.readouterr().err) == [str(last_cuts[0])]
        assert main([*restore, "--as", "old", "--cut", str(last_cuts[0])]) == 0
        assert "--cut" not in capfd.readouterr().err
        assert len(broker.records("old")) == 4


@pytest.mark.slow
def test_topic_that_is_created_while_the_backup_opens_causes_no_warning(tmp_path, url, monkeypatch, caplog):
    is_created = threading.Event()
    open_writer = BackupWriter.open
    monkeypatch.setattr(BackupWriter, "open", lambda writer: is_created.wait(60) and open_writer(writer))
    with backed_up_broker(tmp_path / "data", url) as broker:
        broker.produce("orders", b"a")
        is_created.set()
        back_up_now(broker.bootstrap_servers)

    assert "not backed up" not in caplog.text


def verdicts(findings, check):
    return [each["verdict"] for each in findings if each["check"] == check]


def test_doctor_fails_while_the_disk_reserve_rejects_producers(tmp_path, run):
    with Broker(tmp_path / "data", config={"disk.reserve.bytes": 2**60}) as broker:
        code, findings = run(broker, "doctor", "--data-dir", tmp_path / "probe")

    assert (code, verdicts(findings, "broker's disk")) == (7, ["fail"])


@pytest.mark.slow
def test_doctor_names_a_lost_member_and_still_checks_the_backup(tmp_path, url, run):
    with Cluster(size=3, config={"backup.url": str(url)}) as cluster:
        _, findings = run(cluster, "doctor", "--data-dir", tmp_path / "probe")
        assert verdicts(findings, "member") == []
        assert len(verdicts(findings, "broker's disk")) == 1

        lost = cluster.leader
        cluster.kill(lost)
        back_up_now(cluster.address(cluster.leader))
        _, findings = run(cluster, "doctor", "--data-dir", tmp_path / "probe")

    assert verdicts(findings, "backup") == ["ok"]
    (member,) = (each for each in findings if each["check"] == "member")
    assert member["message"] == f"node {lost} is unreachable"
