"""A plain HTTP client of the registry, and schemas for tests."""

import base64
import json
from contextlib import closing
from http.client import HTTPConnection
from typing import NamedTuple
from urllib.parse import quote, urlsplit

from exactlog.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from exactlog.core.record.batch_builder import build_batch
from tests.support.raw_client import RawClient

SCHEMA_PAGES = {
    "GET /registry/subject": ("DESCRIBE", "", None),
    "GET /registry/compare": ("DESCRIBE", "&old=1&new=1", None),
    "GET /registry/register": ("DESCRIBE", "", None),
    "GET /registry/delete": ("DESCRIBE", "", None),
    "POST /registry/register": ("WRITE", "", "subject={}&schema=%22long%22"),
    "POST /registry/subject": ("ALTER_CONFIGS", "", "level=FULL"),
    "POST /registry/delete": ("DELETE", "", ""),
}
"""The console's routes about one subject, with the operation that each needs, its further query and its form."""

PARCELS = {
    "AVRO": """{"type": "record", "name": "Parcel", "doc": "<b>bold</b>", "fields": [{"name": "grams", "type": "int"},
        {"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["NEW", "LOST"]}},
        {"name": "note", "type": "string"}]}""",
    "PROTOBUF": """syntax = "proto3"; // <b>bold</b>
        enum State { NEW = 0; LOST = 1; }
        message Parcel { int32 grams = 1; State state = 2; string note = 3; }""",
    "JSON": """{"type": "object", "description": "<b>bold</b>", "properties": {"grams": {"type": "integer"},
        "state": {"enum": ["NEW", "LOST"]}, "note": {"type": "string"}}}""",
}


class Reply(NamedTuple):
    status: int
    text: str

    @property
    def json(self):
        assert self.status == 200, self.text
        return json.loads(self.text)

    @property
    def error(self):
        code = json.loads(self.text)["error_code"]
        assert str(code).startswith(str(self.status))
        return code

    @property
    def message(self):
        return json.loads(self.text)["message"]


class Api:
    """Sends each request once, and follows no redirect."""

    def __init__(self, url, login=None):
        self._url = urlsplit(url)
        self._headers = {"Content-Type": "application/json"}
        if login:
            self._headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"

    def __call__(self, method, path, body=None):
        with closing(HTTPConnection(self._url.hostname, self._url.port, timeout=100)) as connection:
            content = body if isinstance(body, bytes | None) else json.dumps(body)
            connection.request(method, self._url.path + path, content, self._headers)
            response = connection.getresponse()
            return Reply(response.status, response.read().decode())

    def get(self, path):
        return self("GET", path).json

    def try_register(self, subject, schema, **fields):
        return self("POST", f"/subjects/{quote(subject, safe='')}/versions", body(schema, **fields))

    def register(self, subject, schema, **fields):
        return self.try_register(subject, schema, **fields).json["id"]

    def purge(self, subject):
        assert self("DELETE", f"/subjects/{subject}").json
        assert self("DELETE", f"/subjects/{subject}?permanent=true").json


def body(schema, **fields):
    return {"schema": schema if isinstance(schema, str) else json.dumps(schema), **fields}


def record(name, *optional, **required):
    """Return an Avro record. The positional fields are integers with a default."""
    fields = [{"name": field, "type": kind} for field, kind in required.items()]
    fields += [{"name": field, "type": "int", "default": 0} for field in optional]
    return {"type": "record", "name": name, "fields": fields}


def reference(name, subject, version=1):
    return {"name": name, "subject": subject, "version": version}


def produce(broker, topic, *records, **options):
    """Send one batch, and return the partition's response."""
    data = PartitionProduceData(index=0, records=build_batch(records, **options))
    topics = (TopicProduceData(name=topic, partition_data=(data,)),)
    with RawClient(broker.port) as client:
        response = client.ask(ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=topics), 12)
    return response.responses[0].partition_responses[0]
