"""The check of a stream's target describes its topics by name. `tests/contract/positions/` tests changed targets."""

import pyarrow as pa
import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ExactlogError
from exactlog.pipeline import Connection
from exactlog.pipeline.write.checkpoint_files import local_checkpoint
from exactlog.pipeline.write.sink_transaction import begin
from exactlog.pipeline.write.target_positions import TargetPositions
from exactlog.pipeline.write.task_writer import write_alone
from exactlog.pipeline.write.write_options import parse_write_options
from tests.security.least_privilege import grant, properties, secured_broker


def test_hidden_target_is_a_denial_and_not_a_loss(tmp_path):
    def options_of(user):
        login = Connection.of(properties(broker, user)).options()
        return parse_write_options(login | {"topic": "sales", "txnAppId": "job", "txnVersion": "0"})

    files = local_checkpoint(str(tmp_path))
    with secured_broker() as broker:
        options = options_of("admin")
        write_alone(options, begin(options, options.group_id), [pa.record_batch({"value": [b"tea"]})])
        TargetPositions(files, options).record()
        grant(broker, ["read group @"], options.group_id)

        with pytest.raises(ExactlogError) as caught:
            TargetPositions(files, options_of("alice")).check()

    assert caught.value.kafka_error is ErrorCode.TOPIC_AUTHORIZATION_FAILED
