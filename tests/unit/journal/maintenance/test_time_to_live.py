"""A journal is purged when its time to live is over, and not a millisecond earlier."""

import time
from datetime import UTC, date, datetime

import pytest

from exactlog.journal import NO_STREAM, Conflict, Journals, Retriable
from exactlog.journal.maintenance import expiry_erasure, purge_expired
from exactlog.journal.maintenance.purge_expired import expiry_cutoff_ms
from tests.unit.journal.replicating import pointer_at, replicating

HOUR_MS = 3_600_000
EVENING_MS = int(datetime(2026, 3, 10, 23, tzinfo=UTC).timestamp()) * 1000


class SetClock:
    at_ms = EVENING_MS

    def now_ms(self):
        return self.at_ms


@pytest.fixture
def clock():
    return SetClock()


@pytest.fixture
async def journals(log_url, store, clock):
    async with Journals.open(log_url, store=store, clock=clock) as opened:
        yield opened


@pytest.fixture
def replicate(log_url, store, topic):
    async def up_to(written):
        async with replicating(log_url, store, topic):
            await pointer_at(store, topic, written.offset)

    return up_to


@pytest.mark.parametrize("lifetime_ms", [HOUR_MS // 2, 24 * HOUR_MS])
async def test_journal_is_purged_exactly_when_its_time_is_over(journals, journal, clock, replicate, lifetime_ms):
    async with journal.for_writing(list, lambda state, _: state) as entity:
        entity.append("tea")
        entity.expire_after = lifetime_ms
    await replicate(entity.appended)

    clock.at_ms += lifetime_ms - 1
    today = datetime.fromtimestamp(clock.at_ms / 1000, UTC).date()
    assert (await journals.purge_expired(), await journals.purge_expired(today=today)) == (0, 0)
    assert await journal.pointer() == 1
    clock.at_ms += 1
    assert (await journals.purge_expired(), await journal.pointer()) == (1, None)


async def test_journal_without_its_last_event_is_kept_until_the_day_ends(journals, journal, clock, replicate):
    await journal.append(["tea"], expire_after="30 minutes")
    await replicate(await journal.delete(1))

    clock.at_ms += HOUR_MS - 2
    assert await journals.purge_expired() == 0
    clock.at_ms += 2
    assert await journals.purge_expired() == 1


async def test_unreplicated_journal_is_purged_by_its_last_effective_append(journals, topic, clock):
    over, extended, cleared, rejected = (journals[topic, name] for name in "abcd")
    for journal in (over, extended, cleared):
        await journal.append(["tea"], expire_after="1 h")
    await over.delete(1)
    await extended.append(["milk"], expire_after="2 h")
    await cleared.append(["milk"])
    await rejected.append(["tea"])
    with pytest.raises(Conflict):
        await rejected.append(["milk"], NO_STREAM, expire_after="1 h")

    clock.at_ms += HOUR_MS - 1
    assert await journals.purge_expired() == 0
    clock.at_ms += 1
    assert (await journals.purge_expired(), await journals.purge_expired([topic])) == (1, 0)
    assert [await journal.pointer() for journal in (over, extended, cleared, rejected)] == [None, 2, 2, 1]


def test_local_date_means_now_even_if_it_is_tomorrow_in_utc(monkeypatch, caplog):
    with monkeypatch.context() as patched:
        patched.setenv("TZ", "JST-9")
        time.tzset()
        cutoffs = [expiry_cutoff_ms(date(2026, 3, day), now_ms=EVENING_MS) for day in (9, 10, 11, 12)]
    time.tzset()

    assert [cutoff - EVENING_MS for cutoff in cutoffs] == [-23 * HOUR_MS - 1, 0, 0, 49 * HOUR_MS - 1]
    assert caplog.text.count("in the future") == 1


@pytest.mark.parametrize("is_interrupted", [False, True])
async def test_expiry_erases_only_journals_that_it_has_purged(
    broker, journals, topic, clock, monkeypatch, *, is_interrupted
):
    async def purge_after_an_append(parts, due, **options):
        if due.key.id == "renewed":
            await journals[due.key].append(["later"])
        await purge(parts, due, **options)
        if due.key.id == "reused":
            await journals[due.key].append(["afresh"])

    async def failing(*_):
        raise Retriable("the broker is down")

    await journals.parts.client.alter_topic_configs(topic, {"retention.ms": "-1"})  # the clock is in the past
    names = ["expired", "renewed", "reused"]
    for name in names:
        await journals[topic, name].append([name], expire_after=HOUR_MS)
    clock.at_ms += HOUR_MS
    purge = purge_expired._purge
    monkeypatch.setattr(purge_expired, "_purge", purge_after_an_append)
    if is_interrupted:
        with monkeypatch.context() as patch:
            patch.setattr(expiry_erasure, "erase_from_log", failing)
            with pytest.raises(Retriable):
                await journals.purge_expired([topic], erase=True)

    await journals.purge_expired([topic], erase=True)

    stored = b"".join(record.value or b"" for record in broker.records(topic)).decode()
    assert [name for name in names if name in stored] == ["renewed"]
    events = [[record.event async for record in journals[topic, name].read()] for name in names]
    assert events == [[], ["renewed", "later"], ["afresh"]]
