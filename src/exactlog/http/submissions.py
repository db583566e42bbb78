"""Gives a form of the console one effect, however often a browser submits it.

Each rendered form has a new token. A submission with the same token, user, address and fields repeats an earlier one,
so it waits for that one and gets its result. The results are only in memory. That needs no permission, and works on a
full disk, where an operator must still be able to delete a topic.

Memory forgets, so a missing result proves nothing by itself. A token therefore names the server that issued it, and has
a serial number. If it is from before a restart, or not newer than a forgotten token, the submission is rejected.
"""

import asyncio
import hashlib
import secrets
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
from starlette.responses import Response

from exactlog.core.model.errors import ExactlogError
from exactlog.http.limits import SUBMISSIONS_MAX
from exactlog.http.problems import ProblemError, as_problem

_SERIAL_DIGITS_MAX: Final = 19


class _Submission(msgspec.Struct):
    """`is_started` says that an attempt may have had an effect. Without a `result`, its outcome is unknown."""

    serial: int
    lock: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)
    is_started: bool = False
    result: Response | None = None


def is_rejection(error: ProblemError) -> bool:
    """Return whether an action is known to have failed, so that the user may try it again."""
    return error.problem.status not in {500, 504}


class Submissions:
    """The newest `SUBMISSIONS_MAX` submissions of one server."""

    def __init__(self) -> None:
        self._prefix = f"{secrets.token_hex(8)}-"
        self._issued = 0
        self._forgotten = 0  # the highest serial number of a submission that was dropped
        self._known: dict[bytes, _Submission] = {}

    def new_token(self) -> str:
        self._issued += 1
        return f"{self._prefix}{self._issued}"

    async def run_once(
        self, token: str, request: object, action: Callable[[], Awaitable[Response | None]]
    ) -> Response | None:
        """Run the action, unless it has already run for this token and request."""
        submission = self._find(token, hashlib.sha256(msgspec.msgpack.encode((token, request))).digest())
        async with submission.lock:
            if submission.result is not None:
                return submission.result
            if submission.is_started:
                detail = "this form was already submitted, and the outcome is unknown"
                raise ProblemError(504, "outcome-unknown", detail, hint="Check the state before you use a new form.")
            submission.is_started = True
            try:
                submission.result = await action()
            except (ExactlogError, OSError) as error:
                submission.is_started = not is_rejection(as_problem(error))
                raise
            return submission.result

    def _find(self, token: str, digest: bytes) -> _Submission:
        if (known := self._known.get(digest)) is not None:
            return known
        digits = token.removeprefix(self._prefix)
        is_own = digits != token and digits.isdecimal() and len(digits) <= _SERIAL_DIGITS_MAX
        if not is_own or not self._forgotten < int(digits) <= self._issued:
            raise ProblemError(
                409,
                "form-expired",
                "the form is too old or from before a restart, so the broker cannot tell if it was already submitted",
                hint="Nothing was done now. If this was your first attempt, submit the form again.",
            )
        if len(self._known) >= SUBMISSIONS_MAX:
            self._forgotten = max(self._forgotten, self._known.pop(next(iter(self._known))).serial)
        return self._known.setdefault(digest, _Submission(int(digits)))
