"""Stored types headers, sink records, position files and checksums keep their meaning."""

import pytest
from confluent_kafka.admin import AdminClient

from exactlog.errors import DamageError, OtherLogError, TargetChangedError
from exactlog.pipeline.typed.shapes import shape_ddl
from exactlog.pipeline.typed.types_header_format import HEADER_NAME, parse_declaration
from exactlog.testing import Broker
from tests.compatibility.write_pipeline_fixture import COLUMNS, copy_batch, load
from tests.support.archives import ARCHIVES, released_archives, unpack
from tests.support.export_targets import Delta, Exporter
from tests.support.written_topics import committed_in, committed_values


@pytest.fixture(params=["pipeline_1.tar.gz", *released_archives("pipeline")])
def folder(request, tmp_path, monkeypatch):
    unpack(ARCHIVES / request.param, tmp_path)
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.fixture
def broker(folder):
    with Broker(data_dir=folder / "data") as running:
        yield running


def types_in(header):
    return {name: shape_ddl(shape) for name, shape in parse_declaration(header).items()}


def test_loaded_file_is_skipped_and_its_header_declares_its_types(broker):
    load(broker, "--moved")  # The archive was made in another directory.
    load(broker)

    (found,) = committed_in(broker.bootstrap_servers, "orders")[0]
    assert types_in(dict(found.record.headers)[HEADER_NAME]) == {"price": "decimal(9,2)", "day": "date"}


def test_types_header_of_a_newer_format_is_ignored_and_the_short_form_is_read():
    assert types_in(b'{"v": 2, "fields": {"day": "date"}}') == {}
    assert types_in(b'{"v": "date", "fields": "binary"}') == {"v": "date", "fields": "binary"}


def test_copy_resumes_from_its_checkpoint_and_its_record_reveals_a_gap(broker):
    with pytest.raises(TargetChangedError):
        copy_batch(broker, 2)
    copy_batch(broker, 1)

    assert committed_values(broker.bootstrap_servers, "copy") == [b"0", b"1"]


@pytest.mark.parametrize(("topic", "error"), [("orders", OtherLogError), ("copy", TargetChangedError)])
def test_position_files_reveal_a_recreated_topic(broker, topic, error):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap_servers, "log_level": 0})  # it outlives the broker
    admin.delete_topics([topic])[topic].result(30)
    broker.create_topic(topic)

    with pytest.raises(error):
        copy_batch(broker, 1)


@pytest.mark.parametrize("pattern", ["exactlog-source.json", "exactlog-sink-*.json"])
def test_position_file_of_a_newer_format_is_rejected(broker, folder, pattern):
    (file,) = (folder / "checkpoint").glob(pattern)
    file.write_text(file.read_text().replace('"v":1', '"v":2'))

    with pytest.raises(DamageError):
        copy_batch(broker, 1)


def test_checksum_of_an_upsert_table_still_matches_its_rows(folder):
    table = Delta(folder / "upsert")
    for _ in range(2):  # The second call deletes the commit of the first, so only the checksum covers that one.
        table.expire_commits()

    assert Exporter(table.target(upsert=True), COLUMNS).offset() == 2
