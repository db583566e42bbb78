"""Wraps the handlers of administrative APIs, so that their changes reach the audit log.

HTTP makes its changes with the same requests, so this covers both protocols.
"""

from collections.abc import Callable, Coroutine
from typing import Any, Final

from exactlog.broker.request_context import RequestContext
from exactlog.broker.security.audit import resource
from exactlog.broker.security.changes import CHANGES, Change
from exactlog.core.codec.message_schema import Message
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest
from exactlog.core.protocol.messages.offset_commit import OffsetCommitRequest

Outcome = Message | Coroutine[None, None, Message | None] | None

_DENIED: Final = frozenset(code for code in ErrorCode if code.name.endswith("AUTHORIZATION_FAILED"))


def audited(
    api_key: int, handler: Callable[[Any, RequestContext], Outcome]
) -> Callable[[Any, RequestContext], Outcome]:
    """Return a handler that also reports its changes, or `handler` itself if the API makes none."""
    if api_key not in CHANGES:
        return handler

    def handle(request: Message, context: RequestContext) -> Outcome:
        if not _is_administrative(request, context):
            return handler(request, context)
        report = _Report(request, context)
        outcome = handler(request, context)
        return report.follow(outcome) if outcome is None or isinstance(outcome, Message) else report.wait(outcome)

    return handle


def report_change(context: RequestContext, change: Change) -> None:
    """Write one change to the audit log. A denied one is skipped, because the denial has its own line."""
    code = change.error_code
    if code not in _DENIED:
        result = "unknown" if code is None else ErrorCode(code).name if code else "ok"
        fields = {"action": change.action, **resource(change.resource_type, change.name), "result": result}
        # A consumer that assigns its own partitions commits in the same way as a reset.
        may_flood = bool(code) or change.action == "set-offsets"
        details = {} if code else change.details  # those of a rejected request are unchecked and may be large
        context.broker.access.audit.change(
            context.requester(), context.listener, {**fields, **details}, may_flood=may_flood
        )


def _is_administrative(request: Message, context: RequestContext) -> bool:
    if isinstance(request, OffsetCommitRequest):
        return not request.member_id
    if isinstance(request, InitProducerIdRequest):  # this is how tools abort another producer's transaction
        name = request.transactional_id
        return bool(name and request.producer_id < 0 and context.broker.transactions.is_ongoing(name))
    return not getattr(request, "validate_only", False)


class _Report:
    """Reports a request's changes once: when its response is ready, or when no response will be sent."""

    def __init__(self, request: Message, context: RequestContext) -> None:
        self._request = request
        self._context: RequestContext | None = context  # None once the changes are reported
        context.watch_response(self._write)

    def follow(self, response: Message | None) -> Message | None:
        """Take a handler's result. None means that the handler responds later."""
        if response is not None:
            self._write(response)
        elif self._context is not None:
            self._context.when_abandoned(self._write)
        return response

    async def wait(self, handling: Coroutine[None, None, Message | None]) -> Message | None:
        try:
            return self.follow(await handling)
        except BaseException:
            self._write()
            raise

    def _write(self, response: Message | None = None) -> None:
        context = self._context
        if context is None:
            return
        self._context = None  # the context refers to this report, and a cycle would keep the request in memory
        context.forget_abandoned(self._write)
        for change in CHANGES[context.api_key](self._request, response):
            report_change(context, change)
