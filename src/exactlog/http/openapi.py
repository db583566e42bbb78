"""Generates the OpenAPI 3.1 document from the endpoint table and its types."""

import re
from functools import cache
from http import HTTPStatus
from typing import Any, Final

import msgspec

from exactlog import __version__
from exactlog.http.api import ENDPOINTS, EVENT_STREAM, HEADER_PARAMETERS, PATH_PARAMETERS, Endpoint
from exactlog.http.models import Problem
from exactlog.http.problems import MEDIA_TYPE

Json = dict[str, Any]

_ERRORS: Final = {
    307: "In a cluster: only the leader can serve this request. Send it to the URL in `Location`.",
    400: "The request is invalid.",
    401: "The password, certificate or token is missing or wrong.",
    403: "The host, the origin or the operation is not allowed.",
    404: "The resource, version or offset does not exist.",
    503: "The broker is overloaded, recovering or cannot write. Retry after `Retry-After` seconds.",
}
_READ_ERRORS: Final = {410: "The version or offset has been deleted."}
_WRITE_ERRORS: Final = {
    408: "The body did not arrive in time.",
    409: "`expected_version` or `expected_offset` differs, or the resource's state conflicts with the request.",
    412: "The version differs from `If-Match`.",
    413: "The body or a batch is too large.",
    415: "The body is not JSON.",
    422: "The idempotency key was used for a different request.",
    504: "The outcome is unknown. A retry with the same idempotency key is safe.",
}


def document(root: str = "") -> bytes:
    """Return the document as JSON. `root` is the path prefix under which the client reaches the server."""
    return msgspec.json.encode({**_document(), "servers": [{"url": root}]} if root else _document())


@cache
def _document() -> Json:
    kinds = [Problem, *(kind for each in ENDPOINTS for kind in (each.body, each.result) if isinstance(kind, type))]
    references, components = msgspec.json.schema_components(kinds, ref_template="#/components/schemas/{name}")
    schemas = dict(zip(kinds, references, strict=True))
    paths: dict[str, Json] = {}
    for endpoint in ENDPOINTS:
        paths.setdefault(endpoint.path.replace(":path}", "}"), {})[endpoint.method.lower()] = _operation(
            endpoint, schemas
        )
    described: Json = _simplified(
        {
            "openapi": "3.1.0",
            "info": {"title": "exactlog", "version": __version__, "description": "The HTTP API of an exactlog broker."},
            "paths": paths,
            "components": {
                "schemas": components,
                "securitySchemes": {
                    "token": {"type": "http", "scheme": "bearer"},
                    "user": {"type": "http", "scheme": "basic"},
                },
            },
            "security": [{}, {"token": []}, {"user": []}],
        }
    )
    return described


def _simplified(node: object) -> Any:  # noqa: ANN401  the result has the argument's shape
    """Rewrite the parts of valid schemas that client generators cannot handle."""
    if isinstance(node, list):
        return [_simplified(each) for each in node]
    if not isinstance(node, dict):
        return node
    schema = {name: _simplified(value) for name, value in node.items()}
    if isinstance(members := schema.pop("prefixItems", None), list):
        # A tuple becomes a list of fixed length. The last member's type must include the others'.
        schema |= {"items": members[-1], "description": "A name, which is a string, and its value."}
    if "anyOf" in schema and schema.get("default") in ([], {}):
        del schema["default"]
    return schema


def _operation(endpoint: Endpoint, schemas: dict[Any, Json]) -> Json:
    success: Json = {"description": HTTPStatus(endpoint.status).phrase}
    if endpoint.result == EVENT_STREAM:
        success["content"] = {EVENT_STREAM: {}}
    elif endpoint.result is not None:
        success["content"] = {"application/json": {"schema": schemas[endpoint.result]}}
    errors = _ERRORS | (_READ_ERRORS if endpoint.method == "GET" else _WRITE_ERRORS)
    problem = {MEDIA_TYPE: {"schema": schemas[Problem]}}
    responses = {str(status): {"description": text, "content": problem} for status, text in sorted(errors.items())}
    operation: Json = {
        "operationId": endpoint.function.__name__,
        "summary": endpoint.function.__doc__,
        "parameters": _parameters(endpoint),
        "responses": {str(endpoint.status): success, **responses},
    }
    if endpoint.body is not None:
        operation["requestBody"] = {
            "required": True,
            "content": {"application/json": {"schema": schemas[endpoint.body]}},
        }
    return operation


def _parameters(endpoint: Endpoint) -> list[Json]:
    query = msgspec.json.schema_components([endpoint.query])[1][endpoint.query.__name__]["properties"]
    found = [
        *((name, "path", msgspec.json.schema(PATH_PARAMETERS[name])) for name in re.findall(r"{(\w+)", endpoint.path)),
        *((name, "query", schema) for name, schema in query.items()),
        *((name, "header", msgspec.json.schema(HEADER_PARAMETERS[name])) for name in endpoint.headers),
    ]
    return [{"name": name, "in": where, "required": where == "path", "schema": schema} for name, where, schema in found]
