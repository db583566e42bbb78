"""A stream's source is restarted with other topics, as after an edit of its query."""

import json
import shutil

import pytest

from exactlog.core.model.errors import NotFoundError
from exactlog.pipeline.errors import SourcesChangedError
from exactlog.pipeline.read.read_options import options_of_ordered_batches
from exactlog.pipeline.write.checkpoint_files import local_checkpoint
from exactlog.pipeline.write.exchanged_topics import check_no_exchange
from exactlog.testing import Broker
from tests.support.stream_queries import QueryBeforeSpark42, StreamQuery
from tests.unit.pipeline.read.test_stream_reader import Log

pytestmark = pytest.mark.parametrize("kind", [StreamQuery, QueryBeforeSpark42])


@pytest.fixture
def log(tmp_path):
    log = Log(tmp_path / "log")
    log.web, log.shop, log.empty = (log.add_partition(0, topic) for topic in ("web", "shop", "empty"))
    log.write(log.web, 1)
    log.write(log.shop, 1)
    yield log
    log.close()


def started(kind, log, topics, **options):
    query = kind(("topic", "offset"), path=log.root, topics=topics, **options)
    query.run_batch()
    return query


def test_topic_that_one_run_leaves_out_keeps_its_position(kind, log):
    query = started(kind, log, "web,shop")
    log.write(log.web, 1)
    log.write(log.shop, 1)

    query.edit(topics="web").run_batch()
    query.edit(topics="web,shop").run_batch()

    assert sorted(query.rows) == [("shop", 0), ("shop", 1), ("web", 0), ("web", 1)]


def test_source_with_positions_in_other_topics_warns_once_in_a_run(kind, log, capsys):
    query = started(kind, log, "web")

    query.edit(topics="shop").run_batch()
    query.run_batch()

    (warning,) = capsys.readouterr().err.splitlines()
    assert "positions in web" in warning
    assert "order" in warning
    assert query.rows == [("web", 0), ("shop", 0)]


def test_added_topic_and_job_with_one_source_cause_no_warning(kind, log, capsys):
    of_job = {name: value for name, value in options_of_ordered_batches(1).items() if name != "maxBytesPerTrigger"}

    started(kind, log, "web").edit(topics="web,shop").run_batch()
    started(kind, log, "web", **of_job).edit(topics="shop").run_batch()

    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("other", ["shop", "empty"])
def test_offsets_of_exchanged_sources_reveal_the_exchange(kind, log, tmp_path, other):
    first, second = started(kind, log, "web"), started(kind, log, other)
    first.edit(topics=other).run_batch()
    second.edit(topics="web").run_batch()
    (tmp_path / "offsets").mkdir()
    for number, end in enumerate([0, -1]):
        (tmp_path / "offsets" / str(number)).write_text(f"v1\n{{}}\n{first.planned[end]}\n{second.planned[end]}")

    with pytest.raises(SourcesChangedError):
        check_no_exchange(local_checkpoint(str(tmp_path)), 1)


def crashed(kind, log):
    query = started(kind, log, "web")
    log.write(log.web, 1)
    query.run_batch(dies="planned")
    return query


@pytest.mark.parametrize("fails", [True, False])
def test_replay_of_a_replaced_topic_fails_until_the_batch_has_finished(kind, log, fails):
    query = crashed(kind, log)

    with pytest.raises(SourcesChangedError):
        query.edit(topics="shop", failOnDataLoss=fails).run_batch()
    query.edit(topics="web").run_batch()
    query.edit(topics="shop").run_batch()

    assert query.rows == [("web", 0), ("web", 1), ("shop", 0)]


def test_replay_of_a_deleted_topic_continues_if_loss_is_accepted(kind, log, capsys):
    query = crashed(kind, log)
    shutil.rmtree(log.directory(log.web))

    with pytest.raises(NotFoundError):
        query.edit(topics="shop").run_batch()
    query.edit(failOnDataLoss=False).run_batch()
    query.run_batch()

    assert query.rows == [("web", 0), ("shop", 0)]
    assert "data loss" in capsys.readouterr().err


def test_replay_of_a_dropped_topic_is_skipped_only_if_loss_is_accepted(kind, capsys):
    with Broker() as broker:
        broker.produce("web", "tea")
        broker.produce("shop", "jam")
        query = kind(("value",), bootstrap=broker.bootstrap_servers, topics="web,shop")
        query.run_batch(dies="planned")

        with pytest.raises(SourcesChangedError):
            query.edit(topics="web").run_batch()
        query.edit(failOnDataLoss=False).run_batch()
        query.reader.stop()

    assert query.rows == [(b"tea",)]
    assert "no longer selects, so they are skipped" in capsys.readouterr().err


def test_replay_of_a_dropped_topic_is_skipped_although_a_kept_topic_has_gained_a_partition(kind, log, capsys):
    query = started(kind, log, "web,shop")
    log.write(log.shop, 1)
    query.run_batch(dies="planned")
    log.write(log.add_partition(1, "web"), 1)

    query.edit(topics="web", failOnDataLoss=False).run_batch()
    query.run_batch()

    assert sorted(query.rows) == [("shop", 0), ("web", 0), ("web", 0)]
    assert "no longer selects, so they are skipped" in capsys.readouterr().err


def test_replay_of_a_replaced_assignment_fails_although_loss_is_accepted(kind, log):
    log.write(log.add_partition(1, "web"), 1)
    query = kind(("offset",), path=log.root, assign=json.dumps({"web": [0]}))
    query.run_batch(dies="planned")

    with pytest.raises(SourcesChangedError):
        query.edit(assign=json.dumps({"web": [1]}), failOnDataLoss=False).run_batch()


def check_last_batch(folder, first, second):
    """Run a micro-batch of two sources, and check it as the sink does."""
    (folder / "offsets").mkdir(exist_ok=True)
    (folder / "offsets" / "0").write_text(f"v1\n{{}}\n{first.planned[-1]}\n{second.planned[-1]}")
    first.run_batch()
    second.run_batch()
    (folder / "offsets" / "1").write_text(f"v1\n{{}}\n{first.planned[-1]}\n{second.planned[-1]}")
    return check_no_exchange(local_checkpoint(str(folder)), 1)


@pytest.mark.parametrize("is_dropped_earlier", [False, True])
@pytest.mark.parametrize("start", ["earliest", "latest"])
def test_topic_that_moves_to_another_source_is_rejected(kind, log, tmp_path, start, is_dropped_earlier):
    first, second = started(kind, log, "web,shop"), started(kind, log, "empty", startingVersion=start)
    first.edit(topics="web", warnOnOtherTopics=False)
    if is_dropped_earlier:
        first.run_batch()

    with pytest.raises(SourcesChangedError) as raised:
        check_last_batch(tmp_path, first, second.edit(topics="empty,shop"))

    assert "releaseTopics=shop" in raised.value.hint


def test_partition_that_moves_to_another_source_is_rejected(kind, log, tmp_path):
    log.write(log.add_partition(1, "web"), 1)
    first = kind(("offset",), path=log.root, assign=json.dumps({"web": [0, 1]}))
    first.run_batch()
    second = started(kind, log, "shop")

    with pytest.raises(SourcesChangedError):
        check_last_batch(tmp_path, first.edit(assign=json.dumps({"web": [0]})), second.edit(topics="shop,web"))


@pytest.mark.parametrize(
    ("kept", "added"),
    [({"topics": "web", "releaseTopics": "shop"}, "shop"), ({}, "shop"), ({"topics": "shop"}, "empty")],
    ids=["released", "both read it", "another topic is dropped"],
)
def test_source_may_add_a_topic_that_no_other_source_guards(kind, log, tmp_path, kept, added):
    log.write(log.add_partition(0, "other"), 1)
    first, second = started(kind, log, "web,shop"), started(kind, log, "other")

    assert check_last_batch(tmp_path, first.edit(**kept), second.edit(topics=f"other,{added}")) is None
    assert (("shop", 0) in second.rows) is (added == "shop")


def test_topic_without_read_records_may_move(kind, log, tmp_path):
    first, second = started(kind, log, "web,empty"), started(kind, log, "shop")
    log.write(log.empty, 1)

    assert check_last_batch(tmp_path, first.edit(topics="web"), second.edit(topics="shop,empty")) is None
    assert second.rows == [("shop", 0), ("empty", 0)]


def test_one_of_two_sources_may_drop_the_topic_that_both_read(kind, log, tmp_path):
    first, second = started(kind, log, "web,shop"), started(kind, log, "shop")
    log.write(log.shop, 1)

    assert check_last_batch(tmp_path, first.edit(topics="web"), second) is None


def test_dropped_topic_is_marked_as_a_topic_without_partitions_until_it_returns(kind, log):
    query = started(kind, log, "web,shop")

    assert [query.edit(topics="web").run_batch(), query.run_batch()] == [True, False]
    assert json.loads(query.planned[-1])["partitions"]["dropped:shop:0"] == {}
    query.edit(topics="web,shop").run_batch()
    assert "dropped" not in query.planned[-1]
