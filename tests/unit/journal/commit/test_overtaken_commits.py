"""A commit does not act on facts that have changed since it read them."""

import pytest

from exactlog.client import TopicPartition
from exactlog.journal import EventIdReused, HeadLost
from exactlog.journal.commit.direct_commits import DirectCommitter
from tests.unit.journal import rivals
from tests.unit.journal.interleaving import after_next_call
from tests.unit.journal.test_idempotency import events_of

journals = rivals.journals
others = rivals.others
rival = rivals.rival


async def test_partly_identified_transaction_that_its_repetition_overtakes_is_not_a_conflict(
    journals, journal, others, rival
):
    """A caller retries after a conflict, which would write the fee twice."""

    async def withdraw(process):
        async with process.transaction() as transaction:
            transaction.append(process[journal.key], [-50], 1, event_ids=["withdrawal"])
            transaction.append(process[journal.key], [-1])

    await journal.append([100])
    after_next_call(journals.parts.appender, "reject_if_stale", lambda: withdraw(others))

    with pytest.raises(EventIdReused):
        await withdraw(journals)

    assert await events_of(rival) == [100, -50, -1]


async def test_direct_commit_notices_lost_events_although_another_commit_noticed_them_first(journals, topic):
    async def commit(name):
        async with journals.transaction(f"{topic}-{name}") as transaction:
            transaction.append(journals[topic, name], [1])

    async def trim_and_commit():
        await journals.parts.client.delete_records({partition: 1})
        with pytest.raises(HeadLost):
            await commit("quick")

    partition = TopicPartition(topic, 0)
    await commit("quick")
    await commit("slow")
    after_next_call(DirectCommitter, "_number", trim_and_commit)

    with pytest.raises(HeadLost):
        await commit("slow")

    assert await journals.parts.log.end(partition) == 2
