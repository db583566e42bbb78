"""The commit journal engine commits a round with one sync, atomically across partitions."""

import errno
import threading

import pytest
from msgspec.structs import replace

from exactlog.core.deltalog.commit_journal_format import HEADER_BYTES, decode_file_header, print_journal_name
from exactlog.storage.engines import commit_journal_engine as engine_module
from exactlog.storage.engines.commit_journal_engine import CommitJournalEngine
from exactlog.storage.engines.port import ForeignVersion, GroupWrite, PublishFailed, Stored, SyncFailed, WriteFailed
from exactlog.storage.fs.atomic_write import SyncFailedError
from exactlog.storage.fs.filesystem import MemoryFilesystem
from tests.support.counting_filesystem import CountingFilesystem
from tests.support.engine_rounds import (
    DELTA_LOG,
    DIRECTORY,
    JOURNAL,
    OTHER_DIRECTORY,
    ROOT,
    SYNCS,
    WRITES,
    Rounds,
    clean,
    content_of,
    content_with,
    documents_of,
    failing_at,
    first,
    journal_engine,
    other_rounds,
    watched_filesystem,
)
from tests.support.journal_rounds import end_of_rounds, find_rounds

FULL = OSError(errno.ENOSPC, "No space left on device")
BROKEN = OSError(errno.EIO, "Input/output error")
STEPS_MAX = 200
SEGMENT = f"{DIRECTORY}/{0:020d}.log"


@pytest.fixture
def filesystem():
    return watched_filesystem()


@pytest.fixture
def engine(filesystem):
    engine = journal_engine(filesystem)
    yield engine
    engine.close()


@pytest.fixture
def rounds():
    return Rounds()


@pytest.fixture
def other():
    return other_rounds()


def journal_path(number=1):
    return f"{JOURNAL}/{print_journal_name(number)}"


def journaled(filesystem, number=1):
    """Return the rounds in a commit journal file."""
    content = filesystem._filesystem.read_file(journal_path(number))
    return list(find_rounds(content, decode_file_header(content, number=number)))


def syncs(filesystem):
    return [operation[:2] for operation in filesystem.operations if operation.name in SYNCS]


def big_write(rounds, other, **fields):
    """Build a round of two partitions, each with new segments and several commit files."""
    return [rounds.write(*rounds.three_groups(), **fields), other.write(*other.three_groups(), **fields)]


def test_engine_is_atomic_across_partitions():
    assert CommitJournalEngine.is_atomic_across_partitions


# --- the order of operations -------------------------------------------------------------------------------------


@pytest.mark.parametrize("count", [1, 2, 7])
def test_round_takes_one_sync_regardless_of_its_size(engine, filesystem, count):
    partitions = [Rounds(directory=f"/data/topic=many-part={index}", name=f"many-{index}") for index in range(count)]
    for each in partitions:
        filesystem.make_directories(f"{each.directory}/_delta_log")
    clean(engine, filesystem, *partitions)

    assert engine.commit([each.write(*each.three_groups()) for each in partitions]) == [Stored()] * count

    assert syncs(filesystem) == [("sync_data", journal_path())]


def test_first_round_of_a_file_syncs_the_header_and_directory_first(engine, filesystem, rounds):
    engine.commit([rounds.write(rounds.group())])

    assert syncs(filesystem) == [("sync", journal_path()), ("sync_directory", JOURNAL), ("sync_data", journal_path())]


def test_commit_files_are_published_only_after_the_commit_journal_sync(engine, filesystem, rounds, other):
    engine.commit(big_write(rounds, other))

    steps = [
        first(filesystem, "write_at", f"{DIRECTORY}/{2:020d}.log"),
        first(filesystem, "write_at", f"{DELTA_LOG}/.{3:020d}.json.tmp"),
        first(filesystem, "sync_data", ".journal"),
        first(filesystem, "link", f"{DELTA_LOG}/{1:020d}.json"),
        first(filesystem, "link", f"{DELTA_LOG}/{2:020d}.json"),
        first(filesystem, "link", f"{DELTA_LOG}/{3:020d}.json"),
        first(filesystem, "link", f"{OTHER_DIRECTORY}/_delta_log/{1:020d}.json"),
    ]
    assert steps == sorted(steps)
    assert "create" not in filesystem.names()[steps[2] :]


def test_record_holds_the_whole_round(engine, filesystem, rounds, other):
    writes = big_write(rounds, other)
    engine.commit(writes)
    engine.commit([rounds.write(rounds.group())])

    found, following = journaled(filesystem)
    assert (found.sequence, found.position, following.sequence) == (1, HEADER_BYTES, 2)
    content = bytes(found.content)
    for partition, write in zip(found.round.partitions, writes, strict=True):
        assert f"/data/{partition.directory}" == write.directory
        for piece, group in zip(partition.bytes, write.groups, strict=True):
            (segment,) = group.segments
            described = (f"{write.directory}/{piece.segment}", piece.position, piece.is_new, piece.crc)
            assert described == (segment.path, segment.position, segment.is_new, None)
            assert content[: piece.size] == b"".join(segment.buffers)
            content = content[piece.size :]
        for commit, group in zip(partition.commits, write.groups, strict=True):
            assert (commit.version, content[: commit.size]) == (group.commit.version, group.commit.content)
            content = content[commit.size :]
    assert content == b""


def test_unsynced_round_bypasses_the_commit_journal(engine, filesystem, rounds):
    engine.commit([rounds.write(rounds.group(), durable=False)])

    assert filesystem.list_names(JOURNAL) == []
    assert engine.is_file_empty
    assert engine.end_file() is None


# --- direct writes -----------------------------------------------------------------------------------------------


@pytest.fixture
def runs_of_20_are_long(monkeypatch):
    monkeypatch.setattr(engine_module, "DIRECT_BYTES_MIN", 20)


def test_direct_write_is_synced_first_and_logged_only_by_position(
    runs_of_20_are_long, engine, filesystem, rounds, other
):
    clean(engine, filesystem, rounds, other)
    long = rounds.group(20)

    assert engine.commit([rounds.write(long), other.write(other.group(19))]) == [Stored()] * 2

    assert syncs(filesystem)[0] == ("sync_data", SEGMENT)
    assert syncs(filesystem)[-1] == ("sync_data", journal_path())
    assert not any(OTHER_DIRECTORY in path for _, path in syncs(filesystem))
    of_long, of_short = journaled(filesystem)[-1].round.partitions
    assert (of_long.bytes[0].position, of_long.bytes[0].size) == (10, 20)
    assert of_long.bytes[0].crc is not None
    assert of_short.bytes[0].crc is None
    sizes = [len(long.commit.content), 19, of_short.commits[0].size]
    assert len(journaled(filesystem)[-1].content) == sum(sizes)


def test_direct_write_to_a_new_segment_syncs_the_directory(runs_of_20_are_long, engine, filesystem, rounds):
    clean(engine, filesystem, rounds)

    engine.commit([rounds.write(rounds.group(20, new_segment=True))])

    assert [name for name, _ in syncs(filesystem)] == ["sync_data", "sync_directory", "sync_data"]
    assert syncs(filesystem)[1] == ("sync_directory", DIRECTORY)


def test_direct_write_to_a_segment_from_an_earlier_round_syncs_the_directory_once(
    runs_of_20_are_long, engine, filesystem, rounds
):
    clean(engine, filesystem, rounds)

    for _ in range(2):
        engine.commit([rounds.write(rounds.group(20))])

    assert syncs(filesystem) == [
        ("sync_data", SEGMENT),
        ("sync_directory", DIRECTORY),
        ("sync_data", journal_path()),
        ("sync_data", SEGMENT),
        ("sync_data", journal_path()),
    ]


def test_direct_writes_of_a_round_are_synced_concurrently_before_the_record(
    runs_of_20_are_long, engine, filesystem, rounds, other
):
    clean(engine, filesystem, rounds, other)
    both_syncing = threading.Barrier(2)

    def before(operation):
        if operation.name == "sync_data" and operation.path != journal_path():
            both_syncing.wait(timeout=30)
            assert len(journaled(filesystem)) == 1

    filesystem.before = before

    assert engine.commit([rounds.write(rounds.group(20)), other.write(other.group(20))]) == [Stored()] * 2
    assert syncs(filesystem)[-1] == ("sync_data", journal_path())
    assert len(journaled(filesystem)) == 2


@pytest.mark.parametrize("directory", [DIRECTORY, OTHER_DIRECTORY])
@pytest.mark.usefixtures("runs_of_20_are_long")
def test_one_failed_sync_among_concurrent_ones_fails_the_round_without_a_record(
    engine, filesystem, rounds, other, directory
):
    clean(engine, filesystem, rounds, other)

    def before(operation):
        if operation.name == "sync_data" and operation.path.startswith(directory):
            raise BROKEN

    filesystem.before = before
    outcomes = engine.commit([rounds.write(rounds.group(20)), other.write(other.group(20))])

    assert [type(outcome) for outcome in outcomes] == [SyncFailed] * 2
    assert len(journaled(filesystem)) == 1


def test_direct_writes_are_synced_in_turn_after_the_thread_pool_has_shut_down(
    runs_of_20_are_long, engine, filesystem, rounds, other
):
    clean(engine, filesystem, rounds, other)
    engine.close()

    assert engine.commit([rounds.write(rounds.group(20)), other.write(other.group(20))]) == [Stored()] * 2
    assert [path.rpartition("/")[0] for name, path in syncs(filesystem) if name == "sync_data"] == [
        DIRECTORY,
        OTHER_DIRECTORY,
        JOURNAL,
    ]


# --- failed writes -----------------------------------------------------------------------------------------------


def named_later(engine, writes, outcomes):
    """Check that one partition failed to publish, that no other was affected, and that a retry succeeds."""
    (rejected,) = [outcome for outcome in outcomes if outcome != Stored()]
    assert isinstance(rejected, PublishFailed)
    write = writes[outcomes.index(rejected)]
    assert rejected.reason.startswith(f"{write.name}, version {write.groups[rejected.groups_stored].commit.version}: ")
    rest = documents_of(*write.groups[rejected.groups_stored :])
    assert engine.commit([replace(write, groups=rest)]) == [Stored()]


@pytest.mark.parametrize("long_from", [5, 1_000])
def test_tied_round_that_fails_at_any_write_leaves_nothing(monkeypatch, long_from):
    """This holds until the round is in the commit journal. After that it is committed, published or not."""
    monkeypatch.setattr(engine_module, "DIRECT_BYTES_MIN", long_from)
    rejected = 0
    for step in range(STEPS_MAX):
        filesystem, rounds, other = watched_filesystem(), Rounds(), other_rounds()
        engine = journal_engine(filesystem)
        clean(engine, filesystem, rounds, other)
        before, journal = content_of(filesystem), filesystem.read_file(journal_path())
        writes = big_write(rounds, other, is_tied=True)
        filesystem.before = failing_at(step, WRITES, FULL)
        outcomes = engine.commit(writes)
        met, filesystem.before = filesystem.before.met, lambda operation: None
        if not met:
            break
        if met[0].name == "link":
            assert len(journaled(filesystem)) == 2
            named_later(engine, writes, outcomes)
            assert content_of(filesystem) == content_with(before, *writes[0].groups, *writes[1].groups)
        else:
            rejected += 1
            assert [type(outcome) for outcome in outcomes] == [WriteFailed] * 2
            assert [outcome.groups_stored for outcome in outcomes] == [0, 0]
            assert ["orders-0" in outcomes[0].reason, "orders-1" in outcomes[1].reason] == [True, True]
            assert content_of(filesystem) == before
            assert filesystem.read_file(journal_path()) in (journal, journal[: end_of_rounds(journal)])
            assert engine.commit(writes) == [Stored()] * 2
            assert content_of(filesystem) == content_with(before, *writes[0].groups, *writes[1].groups)
            assert [found.sequence for found in journaled(filesystem)] == [1, 2]
        engine.close()
    assert outcomes == [Stored()] * 2
    assert rejected > 10


@pytest.mark.parametrize("long_from", [5, 1_000])
@pytest.mark.parametrize("place", [0, 1])
def test_untied_write_that_fails_at_any_step_fails_alone(monkeypatch, long_from, place):
    monkeypatch.setattr(engine_module, "DIRECT_BYTES_MIN", long_from)
    rejected = 0
    for step in range(STEPS_MAX):
        filesystem, rounds, other = watched_filesystem(), Rounds(), other_rounds()
        engine = journal_engine(filesystem)
        clean(engine, filesystem, rounds, other)
        before = content_of(filesystem)
        writes = big_write(rounds, other)
        fail = failing_at(step, WRITES, FULL)
        directory = writes[place].directory
        filesystem.before = lambda operation, fail=fail, of=directory: fail(operation) if of in operation.path else None
        outcomes = engine.commit(writes)
        filesystem.before = lambda operation: None
        if not fail.met:
            break
        if fail.met[0].name == "link":
            named_later(engine, writes, outcomes)
        else:
            rejected += 1
            assert outcomes[1 - place] == Stored()
            assert isinstance(outcomes[place], WriteFailed)
            assert (outcomes[place].groups_stored, writes[place].name in outcomes[place].reason) == (0, True)
            assert content_of(filesystem) == content_with(before, *writes[1 - place].groups)
            there = [partition.directory for partition in journaled(filesystem)[-1].round.partitions]
            assert there == [writes[1 - place].directory.removeprefix(f"{ROOT}/")]
            assert engine.commit([writes[place]]) == [Stored()]
        assert content_of(filesystem) == content_with(before, *writes[0].groups, *writes[1].groups)
        engine.close()
    assert outcomes == [Stored()] * 2
    assert rejected > 5


@pytest.mark.parametrize("place", [0, 1])
def test_failed_tied_write_fails_the_whole_round(engine, filesystem, rounds, other, place):
    clean(engine, filesystem, rounds, other)
    before, journal = content_of(filesystem), filesystem.read_file(journal_path())
    parts = [rounds, other]
    writes = [each.write(*each.three_groups(), is_tied=place == index) for index, each in enumerate(parts)]

    def reject(operation):
        if operation.name == "write_at" and operation.path.startswith(parts[place].directory):
            raise FULL

    filesystem.before = reject
    outcomes = engine.commit(writes)
    filesystem.before = lambda operation: None

    assert [type(outcome) for outcome in outcomes] == [WriteFailed] * 2
    assert content_of(filesystem) == before
    assert filesystem.read_file(journal_path()) == journal


def test_round_whose_writes_all_fail_is_not_logged(engine, filesystem, rounds, other):
    clean(engine, filesystem, rounds, other)
    journal = filesystem.read_file(journal_path())

    def reject(operation):
        if operation.name == "write_at" and operation.path.endswith(".log"):
            raise FULL

    filesystem.before = reject
    outcomes = engine.commit(big_write(rounds, other))

    assert [type(outcome) for outcome in outcomes] == [WriteFailed] * 2
    assert filesystem.read_file(journal_path()) == journal


def test_partly_written_record_is_truncated(engine, filesystem, rounds):
    clean(engine, filesystem, rounds)
    end = end_of_rounds(filesystem._filesystem.read_file(journal_path()))
    file = filesystem._filesystem.open(journal_path())

    def half(operation):
        if operation.name == "write_at" and operation.path == journal_path():
            file.write_at((b"half of a record",), end)
            raise FULL

    filesystem.before = half
    write = rounds.write(rounds.group(100))
    (outcome,) = engine.commit([write])
    filesystem.before = lambda operation: None

    assert isinstance(outcome, WriteFailed)
    assert filesystem.file_size(journal_path()) == end
    assert engine.commit([write]) == [Stored()]
    assert len(journaled(filesystem)) == 2


# --- preallocation -------------------------------------------------------------------------------------------------


def test_round_overwrites_zeros_without_growing_the_file(engine, filesystem, rounds):
    """Syncing a file that has grown also commits file system metadata, which is slower."""
    clean(engine, filesystem, rounds)
    sizes = []
    for _ in range(200):
        assert engine.commit([rounds.write(rounds.group(500))]) == [Stored()]
        sizes.append(filesystem.file_size(journal_path()))

    assert len(set(sizes)) <= 5  # the file doubles each time
    content = filesystem.read_file(journal_path())
    assert not any(content[end_of_rounds(content) :])
    assert len(journaled(filesystem)) == 201


def test_preallocation_is_at_most_one_mebibyte(engine, filesystem, rounds):
    for _ in range(60):
        engine.commit([rounds.write(rounds.group(60_000))])

    content = filesystem.read_file(journal_path())
    assert 3_600_000 < end_of_rounds(content) < len(content) <= end_of_rounds(content) + 1024 * 1024


@pytest.mark.parametrize("half_of_them", [False, True])
def test_round_succeeds_when_there_is_no_room_to_preallocate(engine, filesystem, rounds, half_of_them):
    file = filesystem._filesystem

    def full(operation):
        if operation.name == "write_at" and operation.path == journal_path() and file.file_size(journal_path()) > 32:
            if half_of_them:
                file.open(journal_path()).write_at((bytes(100),), file.file_size(journal_path()))
            raise FULL

    filesystem.before = full
    assert engine.commit([rounds.write(rounds.group(100))]) == [Stored()]
    filesystem.before = lambda operation: None

    content = filesystem.read_file(journal_path())
    assert len(content) == end_of_rounds(content)
    assert engine.commit([rounds.write(rounds.group(100))]) == [Stored()]
    assert len(journaled(filesystem)) == 2


@pytest.mark.parametrize("kind", ["create", "write_at"])
def test_failed_file_creation_fails_the_round_and_can_be_retried(engine, filesystem, rounds, kind):
    def reject(operation):
        if operation.name == kind and operation.path.startswith(JOURNAL):
            raise FULL

    filesystem.before = reject
    write = rounds.write(rounds.group())
    assert isinstance(engine.commit([write])[0], WriteFailed)
    filesystem.before = lambda operation: None
    assert filesystem.list_names(JOURNAL) == []
    assert content_of(filesystem) == {}

    assert engine.commit([write]) == [Stored()]

    assert content_of(filesystem) == content_with({}, *write.groups)


def test_undeletable_half_created_file_does_not_block_later_rounds(engine, filesystem, rounds):
    def reject(operation):
        if operation.name in {"write_at", "remove"} and operation.path.startswith(JOURNAL):
            raise BROKEN

    filesystem.before = reject
    write = rounds.write(rounds.group())
    assert isinstance(engine.commit([write])[0], WriteFailed)
    filesystem.before = lambda operation: None

    assert engine.commit([write]) == [Stored()]

    assert sorted(filesystem.list_names(JOURNAL)) == [print_journal_name(1), print_journal_name(2)]
    assert [found.sequence for found in journaled(filesystem, 2)] == [1]


@pytest.mark.parametrize("path_end", [".log", ".journal"])
def test_failed_rollback_acts_like_a_failed_sync(engine, filesystem, rounds, other, path_end):
    clean(engine, filesystem, rounds, other)

    def reject(operation):
        if operation.path.endswith((path_end, ".journal")) and operation.name in {"write_at", "truncate"}:
            raise BROKEN

    filesystem.before = reject
    outcomes = engine.commit([rounds.write(rounds.group()), other.write(other.group())])

    assert [type(outcome) for outcome in outcomes] == [SyncFailed] * 2


# --- failed syncs ------------------------------------------------------------------------------------------------


def test_failed_sync_at_any_step_fails_all_partitions(monkeypatch):
    """No write succeeds, no commit file is published, and no sync is retried."""
    monkeypatch.setattr(engine_module, "DIRECT_BYTES_MIN", 20)
    for step in range(STEPS_MAX):
        filesystem, rounds, other = watched_filesystem(), Rounds(), other_rounds()
        engine = journal_engine(filesystem)
        fail = failing_at(step, SYNCS, BROKEN)

        def before(operation, fail=fail):
            assert not (fail.met and operation.name in SYNCS), "a sync after a failed one"
            fail(operation)

        filesystem.before = before
        outcomes = engine.commit([rounds.write(rounds.group(10), rounds.group(30)), other.write(other.group(5))])
        filesystem.before = lambda operation: None
        if not fail.met:
            break
        assert [type(outcome) for outcome in outcomes] == [SyncFailed] * 2
        assert all("commit journal" in outcome.reason for outcome in outcomes)
        assert [name for name in filesystem.list_names(DELTA_LOG) if not name.startswith(".")] == []
        engine.close()
    assert step == 5, "the segment, its directory, the header of the journal, its directory, the record"


# --- foreign versions --------------------------------------------------------------------------------------------


def test_write_with_a_foreign_version_is_not_logged(engine, filesystem, rounds, other):
    """Replay would find a conflicting commit file and keep the partition offline permanently."""
    clean(engine, filesystem, rounds, other)
    group, write = rounds.group(), other.write(other.group())
    filesystem.open(f"{DELTA_LOG}/{group.commit.name}", create=True)
    before = content_of(filesystem)

    outcomes = engine.commit([rounds.write(group), write])

    assert [type(outcome) for outcome in outcomes] == [ForeignVersion, Stored]
    assert [partition.directory for partition in journaled(filesystem)[-1].round.partitions] == ["topic=orders-part=1"]
    assert content_of(filesystem) == content_with(before, *write.groups)


def test_foreign_version_in_a_tied_write_fails_the_whole_round(engine, filesystem, rounds, other):
    """Otherwise a transaction would end without its marker in the offline partition."""
    clean(engine, filesystem, rounds, other)
    group = rounds.group()
    filesystem.open(f"{DELTA_LOG}/{group.commit.name}", create=True)
    before, journal = content_of(filesystem), filesystem.read_file(journal_path())

    outcomes = engine.commit([rounds.write(group, is_tied=True), other.write(other.group())])

    assert [type(outcome) for outcome in outcomes] == [ForeignVersion, WriteFailed]
    assert outcomes[0].reason in outcomes[1].reason
    assert (content_of(filesystem), filesystem.read_file(journal_path())) == (before, journal)


def test_round_with_only_foreign_versions_is_not_logged(engine, filesystem, rounds):
    group = rounds.group()
    filesystem.open(f"{DELTA_LOG}/{group.commit.name}", create=True)
    filesystem.clear()

    assert isinstance(engine.commit([rounds.write(group)])[0], ForeignVersion)

    assert filesystem.names(*WRITES) == []


def test_late_foreign_version_stops_only_its_partition(engine, filesystem, rounds, other):
    group = rounds.group()

    def intrude(operation):
        if operation.name == "link" and operation.path.startswith(DIRECTORY):
            filesystem._filesystem.open(operation.path, create=True)

    filesystem.before = intrude
    outcomes = engine.commit([rounds.write(group), other.write(other.group())])

    assert [type(outcome) for outcome in outcomes] == [ForeignVersion, Stored]


# --- ending and deleting files -----------------------------------------------------------------------------------


def test_next_file_continues_the_sequence(engine, filesystem, rounds):
    for _ in range(2):
        engine.commit([rounds.write(rounds.group())])
    part = engine.end_file()
    engine.commit([rounds.write(rounds.group())])

    assert part.number == 1
    assert engine.end_file().number == 2
    assert [found.sequence for found in journaled(filesystem, 1)] == [1, 2]
    assert [found.sequence for found in journaled(filesystem, 2)] == [3]
    headers = [filesystem.read_file(journal_path(number))[:HEADER_BYTES] for number in (1, 2)]
    assert decode_file_header(headers[0], number=1).salt != decode_file_header(headers[1], number=2).salt


def test_file_is_full_at_its_target_size(monkeypatch, engine, rounds):
    monkeypatch.setattr(engine_module, "JOURNAL_FILE_BYTES", 1_000)
    assert (engine.is_file_empty, engine.is_file_full) == (True, False)
    engine.commit([rounds.write(rounds.group())])
    assert (engine.is_file_empty, engine.is_file_full) == (False, False)
    engine.commit([rounds.write(rounds.group(1_000))])
    assert (engine.is_file_empty, engine.is_file_full) == (False, True)
    engine.end_file()
    assert (engine.is_file_empty, engine.is_file_full) == (True, False)


def settled(engine, filesystem, part):
    """Settle a file and return the file system operations."""
    filesystem.clear()
    engine.settle(part)
    return filesystem.operations


def test_settle_syncs_the_data_then_deletes_the_file_and_syncs_the_directory(engine, filesystem, rounds, other):
    engine.commit(big_write(rounds, other))

    done = settled(engine, filesystem, engine.end_file())

    removal = done.index(("remove", journal_path(), 0))
    synced = [operation[:2] for operation in done[:removal] if operation.name in SYNCS]
    expected = [("sync_directory", directory) for directory in (DIRECTORY, OTHER_DIRECTORY, DELTA_LOG)]
    for directory in (DIRECTORY, OTHER_DIRECTORY):
        expected += [("sync_data", f"{directory}/{base:020d}.log") for base in (0, 2)]
        expected += [("sync", f"{directory}/_delta_log/{version:020d}.json") for version in (1, 2, 3)]
    assert sorted(synced) == sorted([*expected, ("sync_directory", f"{OTHER_DIRECTORY}/_delta_log")])
    assert done[removal + 1 :] == [("sync_directory", JOURNAL, 0)]
    assert filesystem.list_names(JOURNAL) == []


def test_settle_skips_deleted_files(engine, filesystem, rounds, other):
    """Removing a segment, packing a version or deleting a topic makes its own change durable."""
    engine.commit(big_write(rounds, other))
    filesystem.remove(SEGMENT)
    filesystem.remove(f"{DELTA_LOG}/{1:020d}.json")
    filesystem.rename(OTHER_DIRECTORY, "/data/deleted")

    settled(engine, filesystem, engine.end_file())

    assert filesystem.list_names(JOURNAL) == []


def test_settle_skips_a_topic_deleted_just_before_its_directory_sync(engine, filesystem, rounds):
    engine.commit([rounds.write(rounds.group())])
    part = engine.end_file()

    def delete(operation):
        if operation.name == "sync_directory" and operation.path == DIRECTORY:
            filesystem._filesystem.rename(DIRECTORY, "/data/deleted")

    filesystem.before = delete
    engine.settle(part)

    assert filesystem._filesystem.list_names(JOURNAL) == []


def test_failed_sync_during_settle_is_fatal_and_keeps_the_file():
    for step in range(STEPS_MAX):
        filesystem, rounds = watched_filesystem(), Rounds()
        engine = journal_engine(filesystem)
        engine.commit([rounds.write(*rounds.three_groups())])
        part = engine.end_file()
        filesystem.before = failing_at(step, SYNCS, BROKEN)
        engine.close()
        if step == 8:
            engine.settle(part)
            break
        with pytest.raises(SyncFailedError):
            engine.settle(part)
        assert (filesystem._filesystem.list_names(JOURNAL) == []) == (step == 7)


def test_settle_uses_one_file_system_sync_for_many_files(monkeypatch, engine, filesystem, rounds):
    monkeypatch.setattr(engine_module, "SYNCED_ONE_BY_ONE_MAX", 4)
    engine.commit([rounds.write(*rounds.three_groups())])
    part = engine.end_file()

    done = settled(engine, filesystem, part)

    assert done == [("sync_all", ROOT, 0), ("remove", journal_path(), 0), ("sync_directory", JOURNAL, 0)]


def test_failed_file_system_sync_is_fatal_and_keeps_the_file(monkeypatch, engine, filesystem, rounds):
    monkeypatch.setattr(engine_module, "SYNCED_ONE_BY_ONE_MAX", 4)
    engine.commit([rounds.write(*rounds.three_groups())])
    part = engine.end_file()
    filesystem.before = failing_at(0, SYNCS, BROKEN)

    with pytest.raises(SyncFailedError):
        engine.settle(part)

    assert filesystem.list_names(JOURNAL) == [print_journal_name(1)]


def test_data_and_its_version_can_be_in_different_files(engine, filesystem, rounds):
    """This happens when the publisher writes the version later."""
    group = rounds.group()
    engine.commit([rounds.write(GroupWrite(group.segments, None))])
    first_part = engine.end_file()
    engine.commit([rounds.write(GroupWrite((), group.commit))])
    second_part = engine.end_file()

    assert SEGMENT in [path for name, path, _ in settled(engine, filesystem, first_part) if name == "sync_data"]
    assert filesystem.list_names(JOURNAL) == [print_journal_name(2)]
    documents = [path for name, path, _ in settled(engine, filesystem, second_part) if name == "sync"]
    assert documents == [f"{DELTA_LOG}/{1:020d}.json"]
    assert filesystem.list_names(JOURNAL) == []


class TellingFilesystem(CountingFilesystem):
    """As on Linux, a directory handle reports only write-back errors since it was opened. `failures` counts them."""

    failures = 0

    def open_tree(self, path):
        tree, seen = super().open_tree(path), self.failures
        sync_all = tree.sync_all

        def tell():
            if self.failures > seen:
                raise BROKEN
            sync_all()

        tree.sync_all = tell
        return tree


def test_file_system_sync_reports_every_error_since_the_engine_was_created(monkeypatch, rounds):
    monkeypatch.setattr(engine_module, "SYNCED_ONE_BY_ONE_MAX", 0)
    filesystem = TellingFilesystem(MemoryFilesystem())
    for directory in (DELTA_LOG, JOURNAL):
        filesystem.make_directories(directory)
    engine = journal_engine(filesystem)
    engine.commit([rounds.write(rounds.group())])
    filesystem.failures += 1

    with pytest.raises(SyncFailedError):
        engine.settle(engine.end_file())

    assert filesystem.list_names(JOURNAL) == [print_journal_name(1)]
    engine.close()
