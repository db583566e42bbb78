"""One location holds a topic's whole history, also after restores and concurrent commands."""

import re
import shlex
import shutil

import pytest

from exactlog.backup import archive_table, create_backup, list_cuts, restore_backup, verify_backup
from exactlog.cli.progress import Progress
from exactlog.errors import DamageError
from exactlog.testing import Broker
from tests.backup.archiving import (
    archive,
    at,
    begin_archive,
    broker,
    command,
    fill,
    history,
    live,
    numbers,
    values,
)

__all__ = ["archive", "broker"]


def follow_hint(archive):
    assert command(archive.broker, *shlex.split(re.findall("`exactlog (.*?)`", archive.messages)[-1])) == 0


def test_path_verify_list_and_restore_take_all_parts(broker, archive, tmp_path):
    fill(broker, numbers(0, 12))
    location = tmp_path / "first"

    assert [archive(end) for end in (3, 5, 10)] == [[3], [5], [10]]

    assert values(location) == numbers(0, 10)
    assert values(location, since=at(2), until=at(7)) == numbers(2, 7)
    assert (verify_backup(location).records, verify_backup(location, cut=2).records) == (10, 5)
    assert [each.cut for each in list_cuts(location)] == [1, 2, 3]
    assert command(broker, "backup", "restore", location, "--topic", "usage", "--as", "replay") == 0
    assert live(broker, "replay") == numbers(0, 10)


def test_parts_with_other_partitions_are_read_as_one_log(broker, archive, tmp_path):
    broker.create_topic("usage", partitions=2)
    for number in range(6):
        broker.produce("usage", b"%d" % number, partition=number % 2)

    assert [archive(2, "first", "-p", "0"), archive(1, "first", "-p", "1")] == [[2], [1]]

    assert values(tmp_path / "first") == [b"0", b"2", b"1"]
    assert history(broker) == [b"0", b"2", b"4", b"1", b"3", b"5"]


@pytest.mark.usefixtures("bucket")
def test_parts_in_a_bucket_are_read_with_the_topic(broker, archive):
    fill(broker, numbers(0, 8))

    assert [archive(end, "s3://bucket/usage") for end in (2, 5)] == [[2], [5]]

    assert (history(broker), verify_backup("s3://bucket/usage").records) == (numbers(0, 8), 5)


@pytest.mark.parametrize("number", [1, 2, 3])
def test_deleted_part_is_damage_and_not_the_end_of_the_history(broker, archive, tmp_path, number):
    fill(broker, numbers(0, 8))
    for end in (2, 4, 6):
        archive(end)

    shutil.rmtree(tmp_path / "first" / "archive-parts" / f"{number:06d}")

    for read in (values, verify_backup, lambda _: history(broker)):
        with pytest.raises(DamageError, match=f"part {number}"):
            read(tmp_path / "first")


def test_repeat_finishes_the_interrupted_part_and_the_next_run_adds_one(broker, archive, tmp_path, monkeypatch):
    fill(broker, numbers(0, 8))
    archive(2)
    begin_archive(archive, monkeypatch, 4)

    assert history(broker) == numbers(0, 8)
    assert (archive(6), archive(6)) == ([4], [6])
    assert (values(tmp_path / "first"), history(broker)) == (numbers(0, 6), numbers(0, 8))


def test_two_commands_with_one_location_write_one_part(broker, archive, tmp_path, monkeypatch):
    fill(broker, numbers(0, 8))
    archive(2)
    seal = archive_table.ArchiveTable.seal

    def seal_after_another_command(table):
        monkeypatch.setattr(archive_table.ArchiveTable, "seal", seal)
        assert (archive(6), archive(6)) == ([4], [6])
        seal(table)

    monkeypatch.setattr(archive_table.ArchiveTable, "seal", seal_after_another_command)

    assert archive(4) == [6]
    assert (values(tmp_path / "first"), history(broker)) == (numbers(0, 6), numbers(0, 8))


def test_hint_for_a_part_that_cannot_be_finished_names_only_that_part(broker, archive, tmp_path, monkeypatch):
    fill(broker, numbers(0, 8))
    archive(2)
    with monkeypatch.context() as patched:
        patched.setattr(archive_table.ArchiveTable, "seal", lambda _: 1 / 0)
        assert isinstance(archive(5), str)
    assert command(broker, "topic", "trim", "usage", "--to", "3", "--yes") == 0

    assert archive(5) == "records-lost"

    [named] = re.findall(r"Delete the unfinished part (\S+),", archive.messages)
    shutil.rmtree(named)
    assert archive(5) == [5]
    assert history(broker, fail_on_data_loss=False) == numbers(0, 2) + numbers(3, 8)


def restored_after(archive, tmp_path, *, backed_up, archived):
    """Back up some records, archive up to an offset, and return the directory that is restored from the backup."""
    with Broker(tmp_path / "data") as archive.broker:
        fill(archive.broker, numbers(0, backed_up))
    create_backup(tmp_path / "backup", tmp_path / "data")
    with Broker(tmp_path / "data") as archive.broker:
        fill(archive.broker, numbers(backed_up, archived))
        assert (archive(2), archive(archived)) == ([2], [archived])
    restore_backup(tmp_path / "backup", tmp_path / "restored")
    return tmp_path / "restored"


@pytest.mark.parametrize("end", [3, 4, 9])
def test_restored_records_are_trimmed_without_a_second_copy(archive, tmp_path, end):
    with Broker(restored_after(archive, tmp_path, backed_up=8, archived=4)) as archive.broker:
        fill(archive.broker, numbers(8, 10))
        assert history(archive.broker, archives=None) == numbers(0, 10)

        assert archive(end) == [end]

        assert (values(tmp_path / "first"), live(archive.broker)) == (numbers(0, max(4, end)), numbers(end, 10))
        assert history(archive.broker) == numbers(0, 10)


def test_restored_records_stay_if_their_part_is_damaged(archive, tmp_path):
    with Broker(restored_after(archive, tmp_path, backed_up=8, archived=4)) as archive.broker:
        shutil.rmtree(tmp_path / "first" / "archive-parts" / "000001" / "data")

        assert archive(6) == "damage"
        assert live(archive.broker) == numbers(0, 8)


def test_reused_offsets_are_not_trimmed_and_the_hint_leads_to_each_record_once(archive, tmp_path, capsys):
    with Broker(restored_after(archive, tmp_path, backed_up=3, archived=6)) as archive.broker:
        fill(archive.broker, numbers(10, 15))
        whole = numbers(0, 3) + numbers(10, 15)

        assert (archive(7), live(archive.broker)) == ("log-changed", whole)

        follow_hint(archive)
        assert "lost offsets 3 to 5" in capsys.readouterr().err
        assert archive(7, "second") == [7]
        assert (values(tmp_path / "second"), history(archive.broker)) == (numbers(10, 14), whole)


def test_restored_records_before_the_first_part_are_not_trimmed_without_a_copy(archive, tmp_path, capsys):
    with Broker(tmp_path / "data") as archive.broker:
        fill(archive.broker, numbers(0, 8))
    create_backup(tmp_path / "backup", tmp_path / "data")
    with Broker(tmp_path / "data") as archive.broker:
        assert command(archive.broker, "topic", "trim", "usage", "--to", "2", "--yes") == 0
        capsys.readouterr()
        archive(4)
    restore_backup(tmp_path / "backup", tmp_path / "restored")

    with Broker(tmp_path / "restored") as archive.broker:
        assert (archive(6), live(archive.broker)) == ("backup-conflict", numbers(0, 8))
        assert (archive(2, "second"), archive(6)) == ([2], [6])
        assert history(archive.broker) == numbers(0, 8)


def test_archive_by_time_reports_the_older_records_behind_a_newer_one(broker, archive):
    fill(broker, [b"1", b"9", b"2", b"3", b"8", b"4"])

    assert archive("@1970-01-02T00:00:05Z") == [1]
    assert "3 record(s) of usage-0 are older" in archive.messages
    assert archive("@1970-01-02T00:00:05Z") == [1]
    assert "-p 0 --to 6" in archive.messages
    assert archive("@1970-01-02T00:00:02Z") == [1]
    assert "older" not in archive.messages


def test_search_for_older_records_shows_its_progress(broker, archive, monkeypatch):
    shown = []
    monkeypatch.setattr(Progress, "update", lambda bar, done: shown.append((done, bar.total)))
    fill(broker, numbers(5, 9))

    assert archive("@1970-01-02T00:00:01Z") == [0]

    assert shown == [(4, 4)]


def test_only_the_first_archive_of_a_topic_explains_the_reads(broker, archive):
    fill(broker, numbers(0, 8))

    assert [(archive(end), "archives=True" in archive.messages) for end in (2, 4)] == [([2], True), ([4], False)]
