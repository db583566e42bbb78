"""Optional fields and settings as release 0.2.0 stores them. Later releases must read the same bytes."""

from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from exactlog.backup.location import open_store
from exactlog.backup.writer import BackupWriter
from exactlog.core.deltalog.checkpoint_format import decode_checkpoint, encode_checkpoint
from exactlog.core.deltalog.commit_format import decode_commit, encode_commit
from exactlog.core.journal.snapshot_metadata_format import SnapshotMetadata, decode_snapshot_metadata
from exactlog.core.wal.region_snapshot_format import RegionSnapshot, decode_snapshot
from exactlog.http.operations.idempotency_keys import Receipt
from exactlog.pipeline.export.run.value_options import option_bits, require_earlier_options
from exactlog.pipeline.export.table.target import SchemaDiffersError
from exactlog.pipeline.typed.value_conventions import ValueFormat
from exactlog.storage.catalog.catalog import Catalog
from exactlog.storage.fs.filesystem import OsFilesystem

HERE = Path(__file__).parent


def test_commit_with_optional_keys_keeps_the_checksum_that_older_releases_compute():
    stored = (HERE / "commit_optional_keys.json").read_bytes()

    decoded = decode_commit(stored, path_hint="fixture")

    assert (decoded.commit.deleted_records_end, decoded.commit.removed_tombstones_end) == (1, 2)
    assert (decoded.chain_crc, encode_commit(decoded.commit).document) == ("810f1c9f", stored)


def test_commit_with_a_publication_keeps_the_checksum_that_older_releases_compute():
    stored = (HERE / "commit_publication.json").read_bytes()

    decoded = decode_commit(stored, path_hint="fixture")

    assert (decoded.commit.publication, decoded.chain_crc) == ("recovered", "aba9a79e")
    assert encode_commit(decoded.commit).document == stored


def test_checkpoint_with_optional_keys_is_read():
    stored = (HERE / "checkpoint_optional_keys.json").read_bytes()

    found = decode_checkpoint(stored, path_hint="fixture")

    assert (found.deleted_records_end, found.deleted_records_epoch, found.removed_tombstones_end) == (1, 1, 2)
    assert encode_checkpoint(found) == stored


def test_schema_id_settings_of_a_catalog_are_read():
    with closing(Catalog(None)) as catalog:
        catalog.put("schema_id_last", "41")
        assert catalog.reserve_schema_id(above=0) == 42

        catalog.put("schema_ids_forked", "1")
        assert catalog.reserve_schema_id(above=0) > 100_042
        assert catalog.get("schema_ids_forked") == "0"


def test_restore_and_backup_settings_of_a_catalog_are_read(tmp_path):
    store = open_store(str(tmp_path))
    with closing(Catalog(None)) as catalog:
        catalog.put("restored_epoch", "65537")
        catalog.put("backup_complete", f"1798329600000 {store.url}")

        assert catalog.restored_epoch() == 65537
        assert BackupWriter(store, OsFilesystem(), catalog).load_complete_ms() == 1_798_329_600_000


def test_http_receipt_of_format_2_is_read():
    stored = b'{"request":"7eda","positions":[[1,5]],"format_version":2,"topic_ids":["dde9bdf9"]}'

    assert msgspec.json.decode(stored, type=Receipt) == Receipt("7eda", [(1, 5)], 2, ["dde9bdf9"])


def test_snapshot_metadata_of_format_1_is_read():
    stored = '{"exactlog.snapshot":1,"shape":"5d41402abc4b2a76","revision":2,"metadata":[7]}'

    assert decode_snapshot_metadata(stored) == SnapshotMetadata(shape="5d41402abc4b2a76", revision=2, data="[7]")


def test_optional_fields_of_snapshot_metadata_are_read():
    stored = '{"exactlog.snapshot":1,"shape":"5d","revision":2,"fold":["NoneType","evolve"],"unlisted":["Paid"]}'

    metadata = decode_snapshot_metadata(stored)

    assert list(metadata.fold) == ["NoneType", "evolve"]
    assert list(metadata.unlisted) == ["Paid"]


def test_region_snapshot_with_a_topic_id_is_read():
    assert decode_snapshot(bytes.fromhex("00 a806 07 ba06 02 6964")) == RegionSnapshot((), 7, topic_id="id")


@pytest.mark.parametrize(
    ("stated", "has_registry", "bit"),
    [
        ({"unwrap": "debezium"}, False, 1),
        ({"date_format": "dd.MM.yyyy"}, False, 2),
        ({"timestamp_format": "epoch-millis"}, False, 4),
        ({"time_zone": "UTC"}, False, 8),
        ({"decimal_comma": True}, False, 16),
        ({"nulls": ("NA",)}, False, 32),
        ({}, True, 64),
    ],
)
def test_export_option_keeps_its_bit(stated, has_registry, bit):
    assert option_bits(ValueFormat(**stated), has_registry=has_registry) == bit
    with pytest.raises(SchemaDiffersError, match="unlike this run"):
        require_earlier_options("orders", stored=bit, bits=0)


def test_export_option_of_a_newer_release_is_rejected():
    with pytest.raises(SchemaDiffersError, match="newer release"):
        require_earlier_options("orders", stored=2**40 + 2, bits=2)
