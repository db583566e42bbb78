"""A user may read the output topic, but not write it. The broker then opens no transaction that could be aborted."""

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.eos import FatalError
from tests.contract.permissions.jobs import WRITE_OUTPUT, Processing, SqlProcessing, TransactionBlock


@pytest.mark.parametrize("kind", [Processing, SqlProcessing, TransactionBlock])
def test_job_that_may_only_read_its_output_stops_and_names_the_denial(prepared, rights, kind):
    job = prepared(kind)
    rights.grant([*kind.released, "read topic @-out"], job.name, withdrawn=[WRITE_OUTPUT])

    with pytest.raises(FatalError, match="write on the topics of its output") as caught:
        job.run()

    assert caught.value.kafka_error is ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert caught.value.hint.lower().startswith("correct the")
