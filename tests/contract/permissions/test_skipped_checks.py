"""A check that was skipped runs again, and a projection whose positions have expired stops without any check."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext
from types import SimpleNamespace

import pytest

from exactlog.client import NewRecord, TopicPartition
from exactlog.eos.processing.positions.histories import HistoryFetcher
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.journal import CursorMismatch, JournalInputError, Journals
from exactlog.testing import Broker
from tests.contract.permissions.jobs import JournalRead, Processing, ProjectionOnExpiringTopic, WalOwner
from tests.http.support import with_client
from tests.security.least_privilege import new_name, properties
from tests.security.support import PASSWORD, connected
from tests.support.waiting import TIMEOUT_S, wait_until


@pytest.fixture
def job(prepared, rights, kind, monkeypatch):
    """A job of a user with the released rights, which does not wait before it repeats a check."""
    monkeypatch.setattr("exactlog.client.denials.RECHECK_S", 0)
    monkeypatch.setattr("exactlog.journal.log.topic_guard._RECHECK_S", 0)
    monkeypatch.setattr("exactlog.eos.processing.positions.tracker.IDLE_CHECK_INTERVAL_S", 0.1)
    job = prepared(kind)
    rights.grant(kind.released, job.name)
    return job


def count(job, words):
    return sum(words in line for line in job.messages.lines)


@contextmanager
def running(worker):
    with ThreadPoolExecutor(1) as thread:
        try:
            yield thread.submit(worker.run)
        finally:
            worker.stop()


@pytest.mark.parametrize("kind", [JournalRead])
def test_open_journals_warn_once_of_the_denial_and_then_of_the_retention(job, rights):
    with job.journals() as journals:
        for granted in (job.released, job.released, job.rights(), job.rights()):
            rights.grant(granted, job.name)
            list(journals[job.name, "ann"].read())

    assert (count(job, "needs describe-configs"), count(job, "has retention.ms")) == (1, 1)


@pytest.mark.parametrize("kind", [WalOwner])
def test_open_region_warns_once_of_each_denial_and_then_of_each_retention(job, rights):
    with job.wal() as wal:
        region = wal.open_region(1)
        for granted in (job.released, job.rights(), job.rights()):
            rights.grant(granted, job.name)
            region.clean()

    assert (count(job, "needs describe-configs"), count(job, "has retention.ms")) == (2, 2)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Processing])
def test_running_processor_checks_its_dead_letter_topic_when_it_may(job, rights):
    with running(job.processor()):
        wait_until(lambda: count(job, "needs describe-configs"))
        rights.grant(job.rights(), job.name)
        wait_until(lambda: count(job, "has limited retention"))

    assert count(job, "needs describe-configs") == 1


@pytest.mark.parametrize("kind", [ProjectionOnExpiringTopic])
def test_running_projection_rejects_its_expiring_topic_when_it_may_check_it(job, rights):
    with job.journals() as journals, running(job.projection(journals)) as run:
        wait_until(lambda: job.data() == ["old", "new"])
        rights.grant(job.rights(), job.name)
        with pytest.raises(JournalInputError):
            run.result(TIMEOUT_S)


@pytest.mark.parametrize("kind", [ProjectionOnExpiringTopic])
@pytest.mark.parametrize(("remedy", "has_newer_header"), [("delete", False), ("rebuild", False), ("rebuild", True)])
def test_projection_with_expired_positions_stops_until_it_starts_afresh(job, broker, rights, remedy, has_newer_header):
    positions = f"__projection-{job.name}"
    header = broker.records(positions)[0]
    with job.as_admin():
        job.command(f"topic trim {positions} --to end --yes")
    if has_newer_header:  # as after a change of the handler's classes
        broker.produce(positions, header.value, key=header.key)

    with job.journals() as journals:
        with pytest.raises(CursorMismatch, match="have expired"):
            job.projection(journals).run(follow=False)
        assert job.data() == ["old"]
        rights.grant([*job.released, "delete group projection-@"], job.name)
        getattr(job.projection(journals), remedy)()
    job.run()
    job.run()

    assert job.data() == ["old", "old", "new"]


@pytest.mark.slow
@pytest.mark.parametrize("server", ["exactlog", pytest.param("apache_kafka", marks=pytest.mark.peer)])
def test_compaction_after_a_delete_is_not_taken_for_an_expiry(request, server):
    name = new_name()
    positions = TopicPartition(f"__projection-{name}", 0)
    eager = {"segment.ms": "1", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0"}
    handled = []

    async def is_compacted(client):
        await client.produce(positions.topic, [NewRecord(None, b"rolls the segment")])
        history = (await client.describe_histories([positions]))[positions]
        assert history.start_offset == 0
        offsets = [each.record.offset async for each in client.consume({positions: 0}, ends={positions: 2})]
        await asyncio.sleep(0.2)
        return not offsets

    own = Broker(config={"log.cleaner.backoff.ms": 100})
    with (
        own if server == "exactlog" else nullcontext(request.getfixturevalue(server)) as log,
        Journals.open_sync(log.bootstrap_servers) as journals,
    ):
        journals[name, "ann"].append([1])
        projection = journals.projection(name, name, lambda event, _: handled.append(event.record.event))
        projection.run(follow=False)
        projection.delete()
        with_client(log.bootstrap_servers, lambda client: client.alter_topic_configs(positions.topic, eager))
        wait_until(lambda: with_client(log.bootstrap_servers, is_compacted))
        projection.run(follow=False)

    assert handled == [1, 1]


@pytest.mark.parametrize("has_worked", [False, True])
def test_check_for_a_restore_warns_of_a_rejected_login_and_repeats_one_that_has_worked(broker, messages, has_worked):
    def has_epochs():
        return bool(fetcher.fetch([("orders", 0)])["orders", 0].epochs)

    broker.produce("orders", "lamp")
    login = properties(broker, "admin")
    carol = login | {"sasl.username": "carol", "sasl.password": PASSWORD}
    job = SimpleNamespace(is_stopping=False, options=SimpleNamespace(settings=SimpleNamespace(admin=carol)))
    with (
        connected(broker) as users,
        closing(TopicAdmin(login)) as admin,
        closing(HistoryFetcher(job, admin)) as fetcher,
    ):
        if has_worked:
            users.add_users("carol")
            assert has_epochs()
            users.delete_user("carol")
        wait_until(lambda: not has_epochs())
        assert not has_epochs()
        users.add_users("carol")

        assert has_epochs() == has_worked
    assert sum("can miss a restore" in line for line in messages.lines) == 1
