"""A WAL region whose data topic was replaced by a copy keeps its marks, and the entries that the copy has."""

import pytest

from exactlog.errors import RegionLogChangedError
from exactlog.testing import Broker
from exactlog.wal import Wal
from tests.http.support import with_client

DATA = "wal_data_1"


@pytest.fixture
def broker():
    with Broker() as running:
        yield running


def replace_data(broker, records):
    with_client(broker.bootstrap_servers, lambda client: client.delete_topic(DATA))
    broker.create_topic(DATA, config={"retention.ms": -1})
    for record in records:
        broker.produce(DATA, record.value, key=record.key)


def sequences(region):
    return [entry.sequence for entry in region.scan()]


@pytest.mark.parametrize(
    ("copied", "lost", "kept"),
    [
        (slice(None), {}, [3, 4, 5]),
        (slice(2, None), {}, [3, 4, 5]),
        (slice(3, None), {7: (3, 3)}, [4, 5]),
        (slice(4), {7: (5, 5)}, [3, 4]),
        (slice(3, 4), {7: (3, 5)}, [4]),
        (slice(0), {7: (3, 5)}, []),
    ],
    ids=["whole", "cleaned", "trimmed", "older", "trimmed and older", "empty"],
)
def test_region_loses_only_the_unmarked_entries_that_the_copy_lacks(broker, copied, lost, kept):
    with Wal.open_sync(broker.bootstrap_servers) as wal:
        region = wal.open_region(1, create=True)
        for table in (7, 7, 7, 7, 7, 8):
            region.write(table, [b"entry"])
        records = broker.records(DATA, 6)
        region.mark_deleted(7, 2)
        region.drop_table(8)
    replace_data(broker, records[copied])

    with Wal.open_sync(broker.bootstrap_servers) as wal:
        with pytest.raises(RegionLogChangedError) as rejected:
            wal.open_region(1, flushed={7: 2})
        assert rejected.value.lost == lost
        region = wal.open_region(1, flushed={7: 2}, accept_loss=True)
        assert sequences(region) == kept
        assert region.write(7, [b"next"]) == 6
        region.clean()
    with Wal.open_sync(broker.bootstrap_servers) as wal:
        assert sequences(wal.open_region(1, flushed={7: 2})) == [*kept, 6]


def test_offset_that_was_skipped_in_the_old_topic_hides_no_entry_of_the_copy(broker):
    broker.produce(DATA, "foreign")
    with Wal.open_sync(broker.bootstrap_servers) as wal:
        wal.open_region(1, create=True, skip_offsets=[0], accept_loss=True).write(7, [b"entry"])
    replace_data(broker, broker.records(DATA, 2)[1:])

    with Wal.open_sync(broker.bootstrap_servers) as wal:
        assert sequences(wal.open_region(1, accept_loss=True)) == [1]
