"""franz-go's registry client, which shares no code with Confluent's clients."""

import base64
import json
import subprocess

import pytest

from exactlog.core.record.batch_builder import NewRecord
from tests.peers import PROJECT
from tests.peers.go_programs import build_go_program
from tests.registry.support import produce

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("registry")]


def test_schemas_of_all_formats_are_registered_evolved_and_deleted(broker, name):
    program = build_go_program(PROJECT / "tests" / "peers" / "go" / "registrycases")

    seen = json.loads(subprocess.run([program, broker.registry_url, name], stdout=subprocess.PIPE, check=True).stdout)

    assert sorted(seen) == ["AVRO", "JSON", "PROTOBUF"]
    for kind, results in seen.items():
        broker.create_topic(name + kind, config={"confluent.value.schema.validation": True})
        assert produce(broker, name + kind, NewRecord(base64.b64decode(results.pop("prefix")))).error_code == 0
        assert results == {
            "versions": [1, 2],
            "same text": True,
            "same id": True,
            "latest": True,
            "compatible": False,
            "rejection": 40901,
            "level": "NONE",
            "deleted": 40403,
        }
