"""Snapshots while a new event class is deployed one worker at a time."""

from dataclasses import dataclass

from exactlog.journal import Journals


@dataclass
class Added:
    cents: int


@dataclass
class Discounted:
    off: int


def evolve(total, event):
    match event:
        case Added(cents):
            return total + cents
        case Discounted(off):
            return total - off
    return total


async def test_snapshot_of_a_worker_without_a_class_is_outdated_for_workers_with_it(log_url, topic, tmp_path):
    store = f"sqlite:///{tmp_path}/store.db"
    async with Journals.open(log_url, store=store, events=[Added, Discounted]) as new:
        await new[topic, "discounted"].append([Added(10), Discounted(1)])
        for total in (110, 210):  # the second worker starts from the first one's snapshot
            async with Journals.open(log_url, store=store, events=[Added]) as old:
                for name in ("discounted", "plain"):
                    await old[topic, name].update(int, evolve, lambda _: [Added(100)], snapshot_every=1)
                assert (await old[topic, "discounted"].latest_snapshot()).state == total

        order = await new[topic, "discounted"].update(int, evolve, lambda _: [Added(100)], snapshot_every=1)
        assert order.state == 309
        assert (await new[topic, "discounted"].latest_snapshot()).state == 309
        assert (await new[topic, "plain"].latest_snapshot()).state == 200
        assert repr(order) == "Entity(state=309, seq_nr=5)"
