"""A cut stores only the changes to a partition's list of files."""

from random import Random
from uuid import UUID

import pytest
from msgspec.structs import replace

from exactlog.backup import restore_backup, verify_backup
from exactlog.backup.location import open_store
from exactlog.backup.pruning import prune
from exactlog.backup.reader import BackupReader
from exactlog.core.backup.backup_format import (
    Extent,
    StoredPartition,
    decode_document,
    encode_document,
    print_data_name,
)
from exactlog.core.backup.file_lists import Base, apply_changes
from exactlog.core.protocol.messages.produce import ProduceConditions
from exactlog.errors import DamageError
from tests.backup.support import back_up_now, backed_up_broker, values
from tests.support.raw_client import RawClient, batch_of

EMPTY = StoredPartition(
    topic_id=UUID(int=1), version=0, chain_crc="", end_offset=0, is_synced=True, tail=(), files={}, commits=()
)


def test_changes_rebuild_every_list_and_a_new_base_keeps_them_small():
    chance = Random(1)

    def extent(size=1):
        return Extent(print_data_name(1, "0" * 16, 1), 0, size, chance.getrandbits(32))

    files = {f"{number:020d}.log": (extent(), extent()) for number in range(300)}
    base = whole = None
    sizes = []
    bases = 0
    for _ in range(100):
        name = f"{chance.randrange(400):020d}.log"
        files[name] = files.get(name, ())[: chance.randrange(3)] + (extent(),) * chance.randrange(2)
        files.pop(f"{chance.randrange(600):020d}.log", None)
        stored = replace(EMPTY, files=dict(files))
        content = base and base.encode_changes(stored)
        if content is None:
            content = encode_document(stored)
            whole = stored
            base = Base(stored, extent(len(content)))
            bases += 1
        else:
            assert apply_changes(whole, decode_document(content, StoredPartition)) == replace(stored, base=base.extent)
        sizes.append(len(content))

    assert 2 < bases < 10
    assert sum(sizes) / len(sizes) < sizes[0] / 5


@pytest.fixture
def lone_base(tmp_path):
    """A running broker whose newest cut needs an object only for its base. Yields it, a reader and that object."""
    with backed_up_broker(tmp_path / "data", tmp_path / "backup") as broker, RawClient(broker.port) as raw:
        topic = raw.create_topic("t", segment_ms=1)
        for number in range(30):
            raw.produce(topic, batch_of(b"%d" % number, timestamp_ms=1_000 * (number + 1)))
    settings = {"backup_retention_ms": -1, "delta_checkpoint_interval": 1_000}
    with backed_up_broker(tmp_path / "data", tmp_path / "backup", **settings) as broker, RawClient(broker.port) as raw:
        reader = BackupReader(open_store(tmp_path / "backup"))
        back_up_now(broker.bootstrap_servers)
        for _ in range(40):  # until the small extents next to the base have been merged into later ones
            raw.produce(topic, batch_of(b"more", timestamp_ms=30_000), conditions=ProduceConditions())
            manifest = reader.manifest(back_up_now(broker.bootstrap_servers))
            stored = reader.partition(manifest.partitions[0])
            if stored.base and stored.base.object not in {
                each.object for each in (manifest.catalog, *stored.extents())
            }:
                yield broker, reader, tmp_path / "backup" / "data" / stored.base.object
                return
    pytest.fail("every base shared its object with a file")


def test_pruning_keeps_the_base_of_a_kept_cut(lone_base, tmp_path):
    _, reader, _ = lone_base

    prune(reader, before_ms=2**62)

    assert len(reader.span()) == 1
    restore_backup(tmp_path / "backup", tmp_path / "restored")
    assert values(tmp_path / "restored", "t") == values(tmp_path / "data", "t")


def test_lost_base_is_reported_and_the_next_check_replaces_it(lone_base, tmp_path):
    broker, _, base = lone_base
    base.unlink()
    with pytest.raises(DamageError, match=base.name):
        verify_backup(tmp_path / "backup", newest=True)

    broker.clock.advance_ms(600_000)
    back_up_now(broker.bootstrap_servers)

    assert verify_backup(tmp_path / "backup", newest=True).records == len(values(tmp_path / "data", "t"))
