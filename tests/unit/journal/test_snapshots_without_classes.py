"""A snapshot from a program without `events=` does not mislead one that lists the classes."""

from dataclasses import dataclass

import pytest

from exactlog.journal import Journals


@dataclass
class Earned:
    points: int


def add_points(total, event):
    return total + event.points if isinstance(event, Earned) else total


@pytest.mark.parametrize("is_automatic", [False, True])
async def test_application_skips_the_snapshot_of_a_script_that_lacks_its_classes(log_url, topic, store, is_automatic):
    async with Journals.open(log_url, store=store, events=[Earned]) as application:
        await application[topic, "a"].append([Earned(120)])
    async with Journals.open(log_url, store=store) as script:
        journal = script[topic, "a"]
        if is_automatic:
            await journal.update(int, add_points, lambda _: ["seen"], snapshot_every=1)
        else:
            async with journal.for_writing(int, add_points) as entity:
                pass
            await journal.snapshot(entity.state)
        assert (await journal.latest_snapshot()).state == 0

    async with (
        Journals.open(log_url, store=store, events=[Earned]) as application,
        application[topic, "a"].for_writing(int, add_points) as entity,
    ):
        assert entity.state == 120


@pytest.mark.parametrize("events", [[], [dict]], ids=str)
async def test_program_of_dicts_loads_from_its_snapshot(log_url, topic, store, events):
    def count(total, event):
        seen.append(event)
        return total + 1

    seen = []
    async with Journals.open(log_url, store=store, events=events) as first:
        await first[topic, "a"].append([{"type": "Earned"}, {"type": "Spent"}])
        await first[topic, "a"].update(int, count, lambda _: [{"type": "Earned"}], snapshot_every=1)
    seen.clear()

    async with (
        Journals.open(log_url, store=store, events=events) as second,
        second[topic, "a"].for_writing(int, count) as entity,
    ):
        assert (entity.state, seen) == (3, [])
