"""The reaction of each kind of worker to a handler's error."""

import pytest

from exactlog.client.handler_errors import Reaction, WorkerKind, reaction_to
from exactlog.client.ports import AuthenticationError
from exactlog.client.transactions import OutcomeUnknownError, TransactionFailedError
from exactlog.core.journal.errors import NotYetReplicated, Retriable
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError, UnavailableError
from exactlog.wal.ports import AppendUnsettledError

FAIL, WAIT, STOP = Reaction.FAIL, Reaction.WAIT, Reaction.STOP


def group(*errors):
    return ExceptionGroup("tasks", errors)


@pytest.mark.parametrize(
    ("error", "processor", "with_retry_steps", "projection"),
    [
        (ValueError(), FAIL, FAIL, FAIL),
        (TimeoutError(), WAIT, WAIT, WAIT),
        (group(ValueError(), group(TimeoutError())), WAIT, WAIT, WAIT),
        (Retriable("down"), WAIT, FAIL, WAIT),
        (UnavailableError("down"), WAIT, FAIL, WAIT),
        (group(Retriable("down")), WAIT, FAIL, WAIT),
        (group(Retriable("down"), OutcomeUnknownError("lost")), FAIL, FAIL, FAIL),
        (OutcomeUnknownError("lost"), FAIL, FAIL, WAIT),
        (AppendUnsettledError("lost"), FAIL, FAIL, WAIT),
        (KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION), FAIL, FAIL, WAIT),
        (NotYetReplicated("behind"), FAIL, FAIL, WAIT),
        (TransactionFailedError("failed"), FAIL, FAIL, WAIT),
        (AuthenticationError("wrong password"), FAIL, FAIL, WAIT),
        (KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED), FAIL, FAIL, STOP),
    ],
    ids=lambda value: repr(value) if isinstance(value, Exception) else "",
)
def test_reaction_depends_on_the_error_and_the_worker(error, processor, with_retry_steps, projection):
    reactions = [reaction_to(error, worker, (TimeoutError,)) for worker in WorkerKind]
    assert reactions == [processor, with_retry_steps, projection]
