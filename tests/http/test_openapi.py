"""The OpenAPI document, a client that is generated from it, and fuzzing against it with schemathesis."""

import importlib.util
import json
import os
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


def test_document_has_no_construct_that_stops_client_generators(http):
    reply = http.get("/openapi.json")

    assert b"prefixItems" not in reply.body
    assert "default" not in reply.json["components"]["schemas"]["RecordInput"]["properties"]["headers"]


@pytest.mark.peer
def test_client_of_openapi_python_client_writes_and_reads(http, tmp_path):
    with skip_without_peer():
        if importlib.util.find_spec("openapi_python_client") is None:
            raise PeerMissingError("openapi-python-client is not installed; make test-full installs it")
    (tmp_path / "openapi.json").write_bytes(http.get("/openapi.json").body)
    (tmp_path / "config.json").write_text('{"post_hooks": []}')  # they only format the code
    generate = "generate --path openapi.json --config config.json --meta none --output-path generated --fail-on-warning"
    program = Path(__file__).with_name("generated_client_program.py")
    search_path = os.pathsep.join([str(tmp_path), *sys.path])

    for arguments in (["-m", "openapi_python_client", *generate.split()], [program, http.url]):
        environment = os.environ | {"PYTHONPATH": search_path, "NO_PROXY": "127.0.0.1"}
        command = [sys.executable, *arguments]
        result = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stdout + result.stderr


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
