"""`schemas_1.json` holds the keys and values that the first release of the registry wrote to `_schemas`."""

import json
from pathlib import Path
from uuid import UUID

import pytest

from exactlog.core.schemas.schemas_format import Reference, VersionChange, decode_change, encode_version
from exactlog.core.schemas.state import RegistryState

LOG = [
    (key.encode(), value and value.encode())
    for key, value in json.loads(Path(__file__).with_name("schemas_1.json").read_text())
]
COMPACTED = [entry for index, entry in enumerate(LOG) if entry[1] and entry[0] not in dict(LOG[index + 1 :])]


@pytest.mark.parametrize("log", [LOG, COMPACTED], ids=["whole", "compacted"])
def test_stored_records_give_the_same_registry(log):
    state = RegistryState()
    for key, value in log:
        state.apply(key, value)

    assert sorted((v.id, v.subject, v.version, v.schema.type, v.deleted) for v in state.all_versions()) == [
        (1, "address", 1, "AVRO", False),
        (2, "orders-value", 1, "AVRO", True),
        (3, "orders-value", 2, "JSON", False),
        (4, "größe", 1, "PROTOBUF", True),
    ]
    assert (state.levels, state.modes) == ({None: "FULL", "orders-value": "NONE"}, {"address": "READONLY"})
    assert state.by_guid(UUID("f2c6b07a-09d6-40cb-8362-40708c2f214d")).references == (
        Reference("Address", "address", 1),
    )


def test_stored_versions_are_written_back_unchanged():
    stored = [
        (entry, change) for entry in LOG if isinstance(change := decode_change(*entry), VersionChange) and entry[1]
    ]

    assert [encode_version(change.found) for _, change in stored] == [entry for entry, _ in stored]
