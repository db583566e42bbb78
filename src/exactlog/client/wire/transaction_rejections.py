"""Converts error codes for a transactional producer, mapping the fencing codes to `ProducerFencedError`."""

from collections.abc import Sequence
from typing import Final

from exactlog.client.transactions import ProducerFencedError
from exactlog.client.wire.rejections import as_error_code, rejection
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.security.needs import Need

_FENCED: Final = frozenset(
    {ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.INVALID_PRODUCER_ID_MAPPING}
)
_EXPIRED_HINT: Final = (
    "the broker forgets a transactional id that is idle for transactional.id.expiration.ms; initialize a producer with "
    "the same id and repeat the transaction"
)
_HINT: Final = (
    "another producer has taken over the transactional id, or the transaction was open for longer than its timeout; "
    "`exactlog txn describe` shows it"
)


def transaction_error(number: int, what: str, detail: str | None = None, *, needs: Sequence[Need] = ()) -> KafkaError:
    """Return the exception for a nonzero error code."""
    error = rejection(number, what, detail, needs=needs)
    code = as_error_code(number)
    hint = _EXPIRED_HINT if code is ErrorCode.INVALID_PRODUCER_ID_MAPPING else _HINT
    return ProducerFencedError(code, str(error), hint=hint) if code in _FENCED else error


def aborted_by_coordinator(error: KafkaError) -> ProducerFencedError:
    """Return the fencing error for a commit that came after the coordinator's own abort."""
    return ProducerFencedError(ErrorCode.PRODUCER_FENCED, f"{error}: the coordinator has aborted it", hint=_HINT)


def check_transaction(number: int, what: str, detail: str | None = None, *, needs: Sequence[Need] = ()) -> None:
    """Raise the exception for the code, unless it is 0."""
    if number:
        raise transaction_error(number, what, detail, needs=needs)
