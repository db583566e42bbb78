"""A user may read the output topic, but not write it. The broker then opens no transaction that could be aborted."""

import confluent_kafka
import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.eos import AbortableError, FatalError
from tests.contract.permissions.jobs import WRITE_OUTPUT, Processing, SqlProcessing, TransactionBlock

BLOCK_ERROR = AbortableError if confluent_kafka.libversion()[1] >= 0x02110000 else FatalError
"""Before librdkafka 2.17, the abort fails, which makes the producer unusable."""


@pytest.mark.parametrize(
    ("kind", "error"), [(Processing, FatalError), (SqlProcessing, FatalError), (TransactionBlock, BLOCK_ERROR)]
)
def test_job_that_may_only_read_its_output_stops_and_names_the_denial(prepared, rights, kind, error):
    job = prepared(kind)
    rights.grant([*kind.released, "read topic @-out"], job.name, withdrawn=[WRITE_OUTPUT])

    with pytest.raises(error, match="write on the topics of its output") as caught:
        job.run()

    assert caught.value.kafka_error is ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert not caught.value.retryable
    assert caught.value.hint.lower().startswith("correct the")
