"""A mirror says when it lacks rows, and removes only those that a whole snapshot did not send."""

import pyarrow as pa
import pytest

from exactlog.errors import InvalidOptionError
from exactlog.pipeline.export.run import following
from exactlog.testing import Broker
from tests.support.change_events import DATE, TOPIC, SourceTable, findings
from tests.support.export_targets import Delta
from tests.support.waiting import wait_until

delta = pytest.mark.parametrize("kind", ["delta"], indirect=True)
tables = pytest.mark.parametrize("kind", ["delta", "iceberg"], indirect=True)
MISSING = {("rows-missing", None)}


@pytest.mark.parametrize(("kind", "source"), [("delta", 3), ("iceberg", 1)], indirect=True)
def test_rows_that_a_snapshot_did_not_send_are_reported_and_removed_only_on_request(source):
    source.snapshot(*range(7))
    assert source.mirror().notices == ()
    source.snapshot(2, 1, 3)
    source.write(6)

    assert findings(source.mirror(bytes_per_commit=1)) == findings(source.mirror()) == {("stale-rows", 3)}
    assert len(source.mirrored()) == 7
    assert findings(source.mirror(remove_stale_rows=True)) == {("stale-rows-removed", 3)}
    source.write(0, op="c")
    assert source.mirror().notices == ()
    assert sorted(source.mirrored()) == [0, 1, 2, 3, 6]


@delta
@pytest.mark.parametrize("marks", [("first", "true"), ("true", "last"), ("incremental", "incremental")])
def test_snapshot_without_both_ends_removes_nothing(source, marks):
    source.write(9)
    for number, mark in enumerate(marks):
        source.write(number, mark)

    assert source.mirror(remove_stale_rows=True).notices == ()
    assert sorted(source.mirrored()) == [0, 1, 9]


@delta
def test_snapshot_may_span_runs_and_its_removals_reach_the_change_feed(source, kind):
    source.columns = None
    source.write(9)
    source.write(1, "first")
    source.mirror(remove_stale_rows=True)
    kind.table().alter.set_table_properties({"delta.enableChangeDataFeed": "true"})
    source.write(2, "last")

    version = source.mirror(remove_stale_rows=True).target_version

    changes = pa.table(kind.table().load_cdf(starting_version=version).read_all())
    assert changes.select(["id", "_change_type"]).to_pylist() == [{"id": 9, "_change_type": "delete"}]
    assert sorted(source.mirrored()) == [1, 2]


@delta
def test_snapshot_that_lost_its_middle_removes_nothing(source):
    source.write(2)
    source.write(1, "first")
    source.mirror()
    source.write(2, "true")
    source.write(3, "last")
    source.expire_before(3)

    assert findings(source.mirror(remove_stale_rows=True, accept_loss=["records-lost"])) == MISSING
    assert sorted(source.mirrored()) == [1, 2, 3]


@delta
def test_snapshot_removes_no_row_of_another_topic(source):
    source.broker.produce("other", {"op": "c", "after": {"id": 7}}, key="7")
    source.write(9)
    source.snapshot(1)

    source.mirror(topics=[TOPIC, "other"], remove_stale_rows=True)

    assert sorted(source.mirrored()) == [1, 7]


@delta
@pytest.mark.parametrize(("source", "partition", "offset"), [(1, 0, 3), (2, 1, 1)], indirect=["source"])
def test_new_mirror_reports_a_partly_expired_snapshot_until_the_next_one(source, partition, offset, caplog):
    source.snapshot(0, 1, 2, 3)
    source.expire_before(offset, partition)

    assert findings(source.mirror()) == findings(source.mirror()) == MISSING
    assert "may lack rows" in caplog.text
    source.snapshot(0, 1, 2, 3)
    assert source.mirror().notices == ()


@delta
def test_new_mirror_of_an_expired_topic_is_whole_only_with_a_whole_snapshot(source):
    source.write(0)
    source.expire_before(1)
    assert findings(source.mirror()) == MISSING

    source.snapshot(0, 1)

    assert source.mirror().notices == ()


@delta
def test_restore_brings_back_the_state_of_that_version(source, kind):
    source.snapshot(1, 2, 3)
    version = source.mirror().target_version
    source.snapshot(1, 2)
    source.mirror(remove_stale_rows=True)

    kind.table().restore(version)

    assert findings(source.mirror()) == {("stale-rows", 1)}


@delta
def test_removal_is_rejected_without_a_mirror(source):
    with pytest.raises(InvalidOptionError):
        source.mirror(unwrap=None, remove_stale_rows=True)


@tables
def test_corrupt_row_is_reported_by_every_run_until_it_is_replaced(source):
    source.columns = {"due": DATE}
    source.write(1, due=2**31 - 1)
    source.write(2, due=1)

    assert source.mirror().may_differ
    assert findings(source.mirror()) == {("corrupt-rows", 1)}
    source.write(1, due=1)
    assert source.mirror().notices == ()


@delta
def test_following_mirror_counts_stale_and_corrupt_rows_again_after_each_commit(source, monkeypatch):
    changes = [(1, 2**31 - 1), (2, 2**31 - 1), (1, 0)]

    def write_next_change(*_):
        if not changes:
            return False
        number, due = changes.pop(0)
        source.write(number, due=due)
        return True

    monkeypatch.setattr(following, "_pause", write_next_change)
    source.columns = {"due": DATE}
    source.snapshot(1, 2, 3, 4)
    source.snapshot(4)

    assert findings(source.mirror(follow=True)) == {("stale-rows", 1), ("corrupt-rows", 1)}


@delta
@pytest.mark.parametrize("source", [2], indirect=True)
def test_skipped_truncate_is_reported_until_a_later_snapshot(source):
    source.snapshot(0, 1, 2)
    source.send(0, {"op": "t", "source": {"connector": "mysql"}})

    assert findings(source.mirror(accept_loss=["change-not-applied"])) == findings(source.mirror()) == MISSING
    source.snapshot(3, 4)
    assert findings(source.mirror()) == {("stale-rows", 3)}


@pytest.mark.parametrize(("kind", "op"), [("delta", "u"), ("iceberg", "d")], indirect=["kind"])
def test_change_of_a_row_that_the_table_never_had_is_reported_until_a_snapshot(source, op):
    source.write(1, op=op)
    source.write(2)

    assert findings(source.mirror(bytes_per_commit=1)) == findings(source.mirror()) == MISSING
    source.write(3, op=op)
    source.snapshot(1, 2, 3, 4)
    assert source.mirror().notices == ()


@delta
def test_repeated_changes_of_a_deleted_row_are_no_sign_of_missing_rows(source):
    for operations in ("cud", "ud"):
        for op in operations:
            source.write(1, op=op)
        assert source.mirror().notices == ()


def test_update_whose_insert_was_compacted_is_no_sign_of_missing_rows(tmp_path):
    def is_compacted():
        broker.clock.advance_ms(60_000)
        return broker.records(TOPIC)[0].offset > 0

    with Broker() as broker:
        broker.create_topic(TOPIC, config={"cleanup.policy": "compact", "max.compaction.lag.ms": "1"})
        source = SourceTable(broker, Delta(tmp_path))
        for number in (1, 1, 2):
            source.write(number)
        wait_until(is_compacted)

        assert source.mirror().notices == ()
