"""Loads of journals that start above event 1, and the numbers of snapshots that are taken without `seq_nr`."""

from dataclasses import dataclass, field

import pytest

from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.journal import Envelope, JournalInputError, SnapshotMissing
from tests.unit.journal.replicating import pointer_at, replicating


@dataclass
class Account:
    balance: int = 0


@dataclass(eq=False)
class AccountWithoutEquality:
    balance: int = 0


@dataclass
class AccountEqualById:
    balance: int = field(default=0, compare=False)
    id: str = "a"


def deposit(account, amount):
    return type(account)(account.balance + amount)


async def load(journal, initial=Account, evolve=deposit, **options):
    async with journal.for_writing(initial, evolve, **options) as entity:
        return entity.state


@pytest.mark.parametrize("deleted_to", [5, 6, 7])
async def test_journal_that_starts_above_one_loads_until_an_event_is_deleted(journal, deleted_to):
    await journal.append([Envelope(1, seq_nr=5), 2])
    await journal.append([4])
    assert await load(journal) == Account(7)

    await journal.delete(deleted_to)
    with pytest.raises(SnapshotMissing):
        await load(journal)


async def test_replicated_journal_that_starts_above_one_loads_while_the_log_has_its_start(
    journals, journal, log_url, store, topic
):
    appended = await journal.append([Envelope(1, seq_nr=5), 2])
    async with replicating(log_url, store, topic):
        await pointer_at(store, topic, appended.offset)
    assert await load(journal) == Account(3)

    await journals.parts.client.delete_records({TopicPartition(topic, 0): Offset(appended.offset + 1)})
    with pytest.raises(SnapshotMissing):
        await load(journal)


@pytest.mark.parametrize("kind", [AccountWithoutEquality, AccountEqualById])
async def test_snapshot_number_does_not_depend_on_the_equality_of_the_state(journal, kind):
    await journal.append([5])
    loaded = await load(journal, kind)
    await journal.append([7])

    assert await journal.snapshot(loaded) == 1
    assert await journal.snapshot(kind(12)) == 2


async def test_snapshot_after_load_with_allow_deleted_gets_the_loaded_number(journal):
    await journal.append([1, 5])
    await journal.delete(1)
    loaded = await load(journal, allow_deleted=True)
    await journal.append([7])

    assert await journal.snapshot(loaded) == 2


async def test_snapshot_of_state_with_another_type_than_the_initial_one_gets_the_loaded_number(journal):
    await journal.append([5])
    loaded = await load(journal, lambda: None, lambda account, amount: deposit(account or Account(), amount))
    await journal.append([7])

    assert await journal.snapshot(loaded) == 1


async def test_adjusted_state_is_accepted_only_while_the_journal_is_unchanged(journal):
    await journal.append([5])
    await load(journal)
    assert await journal.snapshot(Account(500)) == 1

    await journal.append([7])
    with pytest.raises(JournalInputError):
        await journal.snapshot(Account(600))
