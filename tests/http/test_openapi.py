"""The OpenAPI document, and fuzzing against it with schemathesis."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.http.support import commit_offset, transact
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import PeerMissingError

# Most of the requests name a partition that exists, because random names would only ever get 404.
SCHEMATHESIS_CONFIG = """
[dictionaries.topics]
values = ["fuzz"]
[dictionaries.zero]
values = [0]
[dictionaries.names]
values = ["fuzz"]

[parameters]
"path.topic" = { dictionary = "topics", probability = 0.8 }
"path.partition" = { dictionary = "zero", probability = 0.8 }
"path.id" = { dictionary = "names", probability = 0.5 }
"path.group" = { dictionary = "names", probability = 0.5 }
"body.records[*].topic" = { dictionary = "topics", probability = 0.9 }
"body.offsets[*].topic" = { dictionary = "topics", probability = 0.9 }
"query.wait" = "1ms"
"""
CHECKS = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"


def test_document_describes_the_routes_and_its_references_resolve(http):
    reply = http.get("/openapi.json")
    document = reply.json

    batch = document["paths"]["/api/v1/topics/{topic}/partitions/{partition}/batch"]["post"]
    assert document["openapi"] == "3.1.0"
    assert [each["name"] for each in batch["parameters"]] == ["topic", "partition", "If-Match", "Idempotency-Key"]
    assert document["components"]["schemas"]["BatchInput"]["required"] == ["records"]
    assert set(re.findall(r'"#/components/schemas/(\w+)"', reply.body.decode())) == set(
        document["components"]["schemas"]
    )


@pytest.mark.peer
def test_schemathesis_finds_no_server_error_and_no_response_outside_the_schema(broker, http, tmp_path):
    program = Path(sys.executable).with_name("schemathesis")
    with skip_without_peer():
        if not program.exists():
            raise PeerMissingError("schemathesis is not installed; make test-full installs it")
    broker.create_topic("fuzz")
    transact(broker, "fuzz", "fuzz", "committed", end="commit")
    transact(broker, "fuzz", "fuzz", "open", end=None)
    commit_offset(broker, "fuzz", "fuzz", 1)
    (tmp_path / "schemathesis.toml").write_text(SCHEMATHESIS_CONFIG)
    document = http.get("/openapi.json").json
    for name in ("NewTopic", "TopicChange"):  # otherwise most of the time goes into creating 10,000 partitions
        document["components"]["schemas"][name]["properties"]["partitions"] = {"enum": [1, 2, 3, None]}
    (tmp_path / "openapi.json").write_text(json.dumps(document))

    def fuzz(*selection):
        options = [
            "--checks",
            CHECKS,
            "--max-examples",
            "30",
            "--seed",
            "1",
            "--phases",
            "coverage,fuzzing",
            *selection,
        ]
        command = [program, "run", "openapi.json", "--url", http.url, "--request-timeout", "60", *options]
        result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stdout + result.stderr
        print(result.stdout)

    # A stream never ends, and deleting comes last so that the other operations have a topic.
    fuzz("--exclude-operation-id", "stream_records", "--exclude-method", "DELETE")
    fuzz("--include-method", "DELETE")

    succeeded = {name for name in broker.metrics() if re.match(r'exactlog_http_requests_total.*status="20', name)}
    for route in ("batch", "transactions:run", "{partition}/records", "versions", "{group}", "{id}"):
        assert any(f'{route}"' in name for name in succeeded), f"no request to {route} succeeded"
