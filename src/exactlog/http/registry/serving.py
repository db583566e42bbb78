"""Routes the registry's requests, passes them from a follower to the leader, and encodes their responses.

A follower cannot redirect, because the registry's clients do not follow redirects. It sends the request over a link
between members, together with the principal that it has authenticated. See docs/formats/link_format.md.
"""

import logging
import re
from collections.abc import Awaitable, Callable
from typing import Final
from urllib.parse import parse_qsl, unquote

import msgspec
from msgspec import Struct
from msgspec.structs import replace
from starlette.responses import Response

from exactlog.broker.schemas.relay import Relayed
from exactlog.core.model.errors import ExactlogError, OutcomeUnknownError
from exactlog.core.schemas.limits import REQUEST_BYTES_MAX
from exactlog.core.schemas.rejections import Code, RejectedError, too_large
from exactlog.http.authentication import Identity
from exactlog.http.caller import Caller
from exactlog.http.exchange import Exchange
from exactlog.http.problems import ProblemError, invalid
from exactlog.http.registry.calls import Call
from exactlog.http.registry.routes import ROUTES
from exactlog.http.schema_permissions import Permissions
from exactlog.type_preparation import prepared

_logger = logging.getLogger(__name__)

MEDIA_TYPE: Final = "application/vnd.schemaregistry.v1+json"
TEMPLATES: Final = frozenset(path for _, path, _ in ROUTES)
_ROOTS: Final = frozenset({"associations", *(path.split("/")[1] for path in TEMPLATES)})
_PATTERNS: Final = {path: re.compile(re.sub(r"\{(\w+)\}", r"(?P<\1>[^/]+)", path) + "/?") for path in TEMPLATES}
_PARAMETERS_MAX: Final = 32


class _Request(Struct, frozen=True):
    """A request. `path` and `query` are still percent-encoded, because a subject may contain a slash."""

    method: str
    path: str
    query: str
    body: bytes


class _Reply(Struct, frozen=True):
    status: int
    body: bytes


def is_registry_path(path: str) -> bool:
    return path.lstrip("/").partition("/")[0] in _ROOTS


def find_route(exchange: Exchange) -> str:
    """Return the template of a request's route, or raise a 404 or 405 problem."""
    _check_is_on(exchange.caller)
    return _match(_request_of(exchange, b""))[0]


def _check_is_on(caller: Caller) -> None:
    if caller.services.schemas is None:
        hint = "Start the broker with --set schema.registry.enable=true."
        raise ProblemError(404, "not-found", "the schema registry is off", hint=hint)


async def handle(exchange: Exchange) -> Response:
    """Serve a request that `find_route` has accepted."""
    caller, request = exchange.caller, _request_of(exchange, await exchange.body())
    if len(request.body) > REQUEST_BYTES_MAX:
        reply = _rejection(too_large(f"the request has {len(request.body)} bytes, and may have {REQUEST_BYTES_MAX}"))
    else:
        reply = await (_forward(caller, request) if caller.services.is_follower else _execute(caller, request))
    return Response(reply.body, reply.status, media_type=_media_type(exchange))


async def change(caller: Caller, method: str, path: str, body: object = None, *, query: str = "") -> bytes:
    """Execute a request of the console on the leader, and return the response. A rejection raises a problem."""
    _check_is_on(caller)
    reply = await _execute(caller, _Request(method, path, query, msgspec.json.encode(body)))
    if reply.status != 200:
        code = "not-allowed" if reply.status == 403 else "registry-error"
        raise ProblemError(reply.status, code, msgspec.json.decode(reply.body)["message"])
    return reply.body


async def serve_relayed(caller: Caller, relayed: Relayed) -> bytes:
    """Execute a request that a follower has passed on. `caller` has the client's address."""
    request = msgspec.msgpack.decode(relayed.content, type=prepared(_Request))
    return msgspec.msgpack.encode(await _execute(replace(caller, identity=Identity(relayed.principal)), request))


def error_response(exchange: Exchange, error: ProblemError) -> Response:
    """Encode an error of the HTTP server as the registry's clients expect it."""
    reply = _problem(error)
    return Response(reply.body, reply.status, error.headers, _media_type(exchange))


def interrupted(method: str) -> bytes:
    """Return the body of the response to a request that was in flight when this member's role changed."""
    if method in {"GET", "HEAD"}:
        return _rejection(RejectedError(Code.NO_LEADER, "The leader has changed. Retry.")).body
    message = "The leader has changed, so the outcome is unknown. A registration is safe to repeat."
    return _rejection(RejectedError(Code.FORWARDING_FAILED, message)).body


def _request_of(exchange: Exchange, body: bytes) -> _Request:
    scope = exchange.scope
    method = "GET" if scope["method"] == "HEAD" else scope["method"]
    path = "/" + scope["raw_path"].decode("latin-1").lstrip("/")  # some clients append to a URL that ends in a slash
    return _Request(method, path, scope["query_string"].decode("latin-1"), body)


def _match(request: _Request) -> tuple[str, Callable[[Call], Awaitable[object]], dict[str, str]]:
    methods = []
    for method, template, operation in ROUTES:
        if match := _PATTERNS[template].fullmatch(request.path):
            if method == request.method:
                return template, operation, match.groupdict()
            methods.append(method)
    if allowed := ", ".join(methods):
        raise ProblemError(405, "usage", f"{request.path} supports only {allowed}", headers={"allow": allowed})
    hint = "Write a slash in a subject as %2F." if request.path.startswith("/subjects/") else ""
    raise ProblemError(404, "not-found", f"the schema registry has no route {request.path}", hint=hint)


async def _execute(caller: Caller, request: _Request) -> _Reply:
    registry = caller.services.schemas
    assert registry is not None
    try:
        _, operation, encoded = _match(request)
        try:
            path = {name: unquote(text.encode("latin-1"), errors="strict") for name, text in encoded.items()}
            query = dict(parse_qsl(request.query, errors="strict", max_num_fields=_PARAMETERS_MAX))
        except ValueError as error:
            raise invalid(f"the URL is invalid: {error}") from error
        state = await registry.current()
        result = await operation(Call(caller, registry, state, Permissions(caller, state), path, query, request.body))
    except RejectedError as error:
        return _rejection(error)
    except ProblemError as error:
        return _problem(error)
    except OutcomeUnknownError as error:
        return _rejection(RejectedError(Code.TIMED_OUT, f"The outcome is unknown: {error}."))
    except (ExactlogError, OSError) as error:
        _logger.error("%s %r failed: %s", request.method, request.path, error)
        return _rejection(RejectedError(Code.STORE_FAILED, f"{error}. {getattr(error, 'hint', '')}".strip()))
    return _Reply(200, result.encode() if isinstance(result, str) else msgspec.json.encode(result) + b"\n")


async def _forward(caller: Caller, request: _Request) -> _Reply:
    services, identity = caller.services, caller.identity
    assert services.schemas is not None
    assert services.schemas.relay.send is not None
    user = identity.principal.removeprefix("User:")
    account = None if identity.credential is None else services.access.state.account(user) or ""
    content, is_repeatable = msgspec.msgpack.encode(request), request.method != "DELETE"
    relayed = Relayed(identity.principal, caller.peer.host, content, account, is_repeatable)
    was_sent, response = await services.schemas.relay.send(relayed)
    if response is not None:
        return msgspec.msgpack.decode(response, type=prepared(_Reply))
    if was_sent:
        return _rejection(
            RejectedError(Code.FORWARDING_FAILED, "The leader did not respond, so the outcome is unknown.")
        )
    message = "This member reaches no leader that serves the registry. Retry, and check schema.registry.enable on all."
    return _rejection(RejectedError(Code.NO_LEADER, message))


def _rejection(error: RejectedError) -> _Reply:
    return _error(error.code // 100, error.code, str(error))


def _problem(error: ProblemError) -> _Reply:
    status = error.problem.status
    return _error(status, status * 100 + 1 if status in {401, 403} else status, f"{error}. {error.hint}".strip())


def _error(status: int, code: int, message: str) -> _Reply:
    return _Reply(status, msgspec.json.encode({"error_code": code, "message": message}) + b"\n")


def _media_type(exchange: Exchange) -> str:
    accepted = exchange.headers.get(b"accept", b"")
    return MEDIA_TYPE if b"vnd.schemaregistry" in accepted or accepted in {b"", b"*/*"} else "application/json"
