"""Uses the package `generated`, which openapi-python-client has made, against the URL in the first argument."""

import sys

from generated import Client, models
from generated.api.default import (
    append_batch,
    append_records,
    browse_records,
    create_topic,
    describe_group,
    read_records,
    run_transaction,
)

client = Client(sys.argv[1], raise_on_unexpected_status=True)
assert create_topic.sync(client=client, body=models.NewTopic("generated")).partitions == 1

record = models.RecordInput(key="k", value="text", headers=[["source", "test"], ["empty", None]])
assert append_batch.sync("generated", 0, client=client, body=models.BatchInput([record])).offset_start == 0
values = [models.Encoded(base64="/w=="), models.Encoded(json={"total": 30})]
body = models.RecordsInput([models.RecordInput(value=value) for value in values])
written = append_records.sync("generated", client=client, body=body, idempotency_key="once")
assert [each.offset for each in written.records] == [1, 2]

first, binary, document = read_records.sync("generated", 0, client=client).records
assert (first.key, first.value, first.headers) == ("k", "text", [["source", "test"], ["empty", None]])
assert (binary.value.base64, document.value) == ("/w==", '{"total":30}')
assert [each.offset for each in browse_records.sync("generated", client=client, contains="total").records] == [2]

step = models.TransactionInput(offsets=[models.OffsetInput("readers", "generated", 0, 3, expected_offset=None)])
assert isinstance(run_transaction.sync(client=client, body=step), models.WriteResult)
conflict = run_transaction.sync(client=client, body=step)
assert (conflict.status, conflict.current_offset) == (409, 3)
assert describe_group.sync("readers", client=client).unread == 0
