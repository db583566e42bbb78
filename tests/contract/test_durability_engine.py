"""The contract that every durability engine meets for a group commit (a "round" in the code)."""

import errno
import json

import pytest

from exactlog.core.deltalog.commit_format import decode_commit
from exactlog.core.deltalog.table_state import TableState
from exactlog.storage.engines.port import (
    ForeignVersion,
    GroupWrite,
    PublishFailed,
    SegmentWrite,
    Stored,
    SyncFailed,
    WriteFailed,
)
from tests.support.engine_rounds import (
    DELTA_LOG,
    DIRECTORY,
    NAME,
    SYNCS,
    WRITES,
    Rounds,
    clean,
    content_of,
    content_with,
    documents_of,
    failing_at,
    files_engine,
    journal_engine,
    other_rounds,
    watched_filesystem,
)
from tests.unit.core.deltalog.histories import History

FULL = OSError(errno.ENOSPC, "No space left on device")
BROKEN = OSError(errno.EIO, "Input/output error")
STEPS_MAX = 100


@pytest.fixture
def filesystem():
    return watched_filesystem()


@pytest.fixture(params=[files_engine, journal_engine])
def make_engine(request):
    """Return a factory for engines of one kind. They are closed after the test."""
    made = []

    def make(filesystem):
        made.append(request.param(filesystem))
        return made[-1]

    yield make
    for engine in made:
        engine.close()


@pytest.fixture
def engine(make_engine, filesystem):
    return make_engine(filesystem)


@pytest.fixture
def rounds():
    return Rounds()


# --- stored files ------------------------------------------------------------------------------------------------


def test_engine_declares_whether_it_is_atomic_across_partitions(engine):
    assert engine.is_atomic_across_partitions in (True, False)


def test_empty_group_commit_does_no_io(engine, filesystem):
    assert engine.commit([]) == []
    assert filesystem.operations == []


@pytest.mark.parametrize("durable", [True, False])
def test_group_commit_writes_segments_and_commit_files(engine, filesystem, rounds, durable):
    assert engine.commit([rounds.write(*rounds.three_groups(), durable=durable)]) == [Stored()]

    files = content_of(filesystem)
    assert files == {
        f"{DIRECTORY}/00000000000000000000.log": b"1" * 10 + b"2" * 10,
        f"{DIRECTORY}/00000000000000000002.log": b"3" * 10,
        f"{DELTA_LOG}/00000000000000000001.json": rounds.history.documents[1],
        f"{DELTA_LOG}/00000000000000000002.json": rounds.history.documents[2],
        f"{DELTA_LOG}/00000000000000000003.json": rounds.history.documents[3],
    }


def test_consecutive_group_commits_append_to_the_same_segment(engine, filesystem, rounds):
    for _ in range(3):
        assert engine.commit([rounds.write(rounds.group())]) == [Stored()]

    assert filesystem.read_file(f"{DIRECTORY}/00000000000000000000.log") == b"1" * 10 + b"2" * 10 + b"3" * 10


def test_commit_files_replay_into_the_table_state(engine, filesystem, rounds):
    engine.commit([rounds.write(rounds.group(), rounds.group(new_segment=True))])

    table = TableState(table=NAME)
    table.replay(rounds.history.commits[0])
    for version in (1, 2):
        path = f"{DELTA_LOG}/{version:020d}.json"
        table.replay(decode_commit(filesystem.read_file(path), path_hint=path))

    assert [(segment.name, segment.size) for segment in table.segments] == [
        ("00000000000000000000.log", 10),
        ("00000000000000000001.log", 10),
    ]


def test_outcomes_are_returned_in_the_order_of_the_partitions(engine, filesystem, rounds):
    other, empty = other_rounds(), Rounds()
    write, other_write = rounds.write(rounds.group()), other.write(other.group())

    assert engine.commit([write, other_write, empty.write()]) == [Stored()] * 3

    assert content_of(filesystem) == content_with({}, *write.groups, *other_write.groups)


@pytest.mark.parametrize("durable", [True, False])
def test_data_and_its_commit_file_can_be_written_separately(engine, filesystem, rounds, durable):
    """This happens when a version is published after its data is committed."""
    group = rounds.group()

    assert engine.commit([rounds.write(GroupWrite(group.segments, None), durable=durable)]) == [Stored()]
    assert filesystem.list_names(DELTA_LOG) == []
    assert engine.commit([rounds.write(GroupWrite((), group.commit), durable=durable)]) == [Stored()]

    assert filesystem.list_names(DELTA_LOG) == [group.commit.name]
    assert durable == bool(SYNCS.intersection(filesystem.names()))


def test_non_durable_write_is_not_synced(engine, filesystem, rounds):
    engine.commit([rounds.write(*rounds.three_groups(), durable=False)])

    assert filesystem.names(*SYNCS) == []


def test_partial_commit_file_is_never_visible(engine, filesystem, rounds):
    """Before every operation, the directory lists only complete commit files with consecutive versions."""
    groups = [rounds.group(), rounds.group(), rounds.group()]
    seen = []

    def look(operation):
        names = sorted(name for name in filesystem._filesystem.list_names(DELTA_LOG) if not name.startswith("."))
        assert names == [f"{version:020d}.json" for version in range(1, len(names) + 1)]
        for name in names:
            decode_commit(filesystem._filesystem.read_file(f"{DELTA_LOG}/{name}"), path_hint=name)
        seen.append(len(names))

    filesystem.before = look
    engine.commit([rounds.write(*groups)])

    assert set(seen) == {0, 1, 2, 3}


def test_commit_file_is_not_published_before_the_first_sync(engine, filesystem, rounds):
    """A version's data must be durable before another process can see the version."""
    names_at_sync = []

    def look(operation):
        if operation.name in SYNCS:
            names_at_sync.append([name for name in filesystem._filesystem.list_names(DELTA_LOG) if name[0] != "."])

    filesystem.before = look
    engine.commit([rounds.write(rounds.group(new_segment=True))])

    assert names_at_sync[0] == []
    assert filesystem.list_names(DELTA_LOG) == [f"{1:020d}.json"]


# --- a commit file that already exists ---------------------------------------------------------------------------


def test_existing_commit_file_of_our_own_counts_as_success(engine, filesystem, rounds):
    write = rounds.write(rounds.group(), rounds.group())
    assert engine.commit([write]) == [Stored()]
    before = content_of(filesystem)

    assert engine.commit([write]) == [Stored()]

    assert content_of(filesystem) == before


def test_foreign_commit_file_stops_the_partition_and_names_both_writers(engine, filesystem, rounds):
    group = rounds.group()
    theirs = json.loads(group.commit.content)
    stranger = History()
    stranger.commit()
    stranger.commit(stranger.add(size=10), txn_id="broker-7:1762539302883:1")
    path = f"{DELTA_LOG}/{group.commit.name}"
    filesystem.open(path, create=True).write_at((stranger.documents[1],), 0)

    (outcome,) = engine.commit([rounds.write(group, rounds.group())])

    assert isinstance(outcome, ForeignVersion)
    assert (outcome.version, outcome.our_txn_id, outcome.their_txn_id) == (
        1,
        theirs["txn_id"],
        "broker-7:1762539302883:1",
    )
    assert path in outcome.reason
    assert filesystem.read_file(path) == stranger.documents[1]
    assert filesystem.list_names(DELTA_LOG) == [group.commit.name], "no later version and no temporary file is left"


def test_foreign_commit_file_does_not_affect_other_partitions(engine, filesystem, rounds):
    other, group = other_rounds(), rounds.group()
    filesystem.open(f"{DELTA_LOG}/{group.commit.name}", create=True)
    write = other.write(other.group())

    outcomes = engine.commit([write, rounds.write(group), other.write()])

    assert [type(outcome) for outcome in outcomes] == [Stored, ForeignVersion, Stored]
    assert content_with({}, *write.groups).items() <= content_of(filesystem).items()


@pytest.mark.parametrize("rival", [b"", b"{", b"not a document\n"])
def test_unreadable_existing_commit_file_counts_as_foreign(engine, filesystem, rounds, rival):
    group = rounds.group()
    filesystem.open(f"{DELTA_LOG}/{group.commit.name}", create=True).write_at((rival,), 0)

    (outcome,) = engine.commit([rounds.write(group)])

    assert isinstance(outcome, ForeignVersion)
    assert outcome.version == 1
    assert group.commit.name in outcome.reason


# --- failed writes -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("durable", [True, False])
def test_full_disk_at_any_step_leaves_only_complete_write_groups(make_engine, durable):
    """The failed groups can be written once there is space. A write that cannot be rolled back is fatal."""
    kinds = []
    for step in range(STEPS_MAX):
        filesystem, rounds = watched_filesystem(), Rounds()
        engine = make_engine(filesystem)
        clean(engine, filesystem, rounds)
        before = content_of(filesystem)
        groups = rounds.three_groups()
        filesystem.before = failing_at(step, WRITES, FULL)
        (outcome,) = engine.commit([rounds.write(*groups, durable=durable)])
        if not filesystem.before.met:
            break
        kinds.append(type(outcome))
        assert "No space left on device" in outcome.reason
        assert NAME in outcome.reason
        if isinstance(outcome, WriteFailed):
            stored = groups[: outcome.groups_stored]
            assert content_of(filesystem) == content_with(before, *stored)
            rest = groups[outcome.groups_stored :]
            assert engine.commit([rounds.write(*rest, durable=durable)]) == [Stored()]
            assert content_of(filesystem) == content_with(before, *groups)
        if isinstance(outcome, PublishFailed):
            rest = groups[outcome.groups_stored :]
            assert engine.commit([rounds.write(*documents_of(*rest), durable=durable)]) == [Stored()]
            assert content_of(filesystem) == content_with(before, *groups)
    assert outcome == Stored()
    assert set(kinds) <= {WriteFailed, PublishFailed, SyncFailed}
    assert kinds.count(WriteFailed) >= 6


def test_failed_rollback_acts_like_a_failed_sync(engine, filesystem, rounds):
    clean(engine, filesystem, rounds)

    def reject(operation):
        if operation.path.endswith(".log") and operation.name in {"write_at", "truncate"}:
            raise BROKEN

    filesystem.before = reject
    (outcome,) = engine.commit([rounds.write(rounds.group())])

    assert isinstance(outcome, SyncFailed)


# --- failed syncs ------------------------------------------------------------------------------------------------


def test_failed_sync_at_any_step_is_fatal_and_never_retried(make_engine):
    for step in range(STEPS_MAX):
        filesystem, rounds = watched_filesystem(), Rounds()
        fail = failing_at(step, SYNCS, BROKEN)

        def before(operation, fail=fail):
            assert not (fail.met and operation.name in SYNCS), "a sync after a failed one"
            fail(operation)

        filesystem.before = before
        (outcome,) = make_engine(filesystem).commit([rounds.write(*rounds.three_groups())])
        if not fail.met:
            break
        assert isinstance(outcome, SyncFailed)
        assert NAME in outcome.reason
        assert "Input/output error" in outcome.reason
    assert outcome == Stored()
    assert step >= 1


def test_commit_files_are_not_published_after_a_failed_sync(engine, filesystem, rounds):
    filesystem.before = failing_at(0, {"sync", "sync_data"}, BROKEN)

    (outcome,) = engine.commit([rounds.write(rounds.group())])

    assert isinstance(outcome, SyncFailed)
    assert all(name.startswith(".") for name in filesystem._filesystem.list_names(DELTA_LOG))


def test_sync_only_write_changes_no_file(engine, filesystem, rounds):
    """Flush mode `interval` syncs earlier writes, although newer data may already follow them in the segment."""
    first_group, second_group = rounds.group(), rounds.group()
    for group in (first_group, second_group):
        engine.commit([rounds.write(GroupWrite(group.segments, None), durable=False)])
    (segment,) = first_group.segments
    before = content_of(filesystem)
    filesystem.clear()

    write = rounds.write(GroupWrite((SegmentWrite(segment.path, 10, [], is_new=True),), None))
    assert engine.commit([write]) == [Stored()]

    assert filesystem.operations == [("sync_data", segment.path, 0), ("sync_directory", DIRECTORY, 0)]
    assert content_of(filesystem) == before


def test_sync_of_an_unopenable_segment_fails_and_truncates_nothing(make_engine, filesystem, rounds):
    group = rounds.group()
    make_engine(filesystem).commit([rounds.write(GroupWrite(group.segments, None), durable=False)])
    (segment,) = group.segments
    before = content_of(filesystem)
    other = make_engine(filesystem)
    filesystem.before = failing_at(0, {"open", "create"}, OSError(errno.EMFILE, "Too many open files"))

    (outcome,) = other.commit([rounds.write(GroupWrite((SegmentWrite(segment.path, 4, [], is_new=True),), None))])

    assert isinstance(outcome, SyncFailed)
    assert content_of(filesystem) == before


def test_sync_durations_are_returned_once(engine, filesystem, rounds):
    engine.commit([rounds.write(rounds.group())])

    assert all(seconds >= 0 for seconds in engine.take_sync_seconds())
    assert engine.take_sync_seconds() == []
