"""The rights of a `Processor` with timeouts and retry steps."""

import pytest

from exactlog.eos import FatalError, Processor
from tests.contract.permissions.jobs import Processing

RETRY_RIGHTS = [f"{each} topic @.exactlog-retry-*" for each in ("create", "read", "write", "describe-configs")]


def run_with_delays(job):
    errors = [TimeoutError()]

    def fail_once(record, transaction):
        if errors:
            raise errors.pop()
        job.handle(record, transaction)

    delays = {"delays_s": {job.name: 0.001}, "retry_delays_s": [0.001]}
    for _ in range(2):
        Processor(job.login, group=job.name, topics=[job.name], handle=fail_once, **delays).run(follow=False)


def test_rights_of_the_manual_suffice_for_delays_and_retry_steps(prepared, rights):
    job = prepared(Processing)
    rights.grant([*Processing.released, *RETRY_RIGHTS, "describe-configs topic @"], job.name)

    run_with_delays(job)

    assert job.data() == ["old", "new"]


def test_run_that_may_not_create_its_retry_topic_stops_before_any_record(prepared, rights):
    job = prepared(Processing)
    rights.grant(Processing.rights(), job.name)

    with pytest.raises(FatalError, match=r"retry topic .*\.exactlog-retry-1"):
        run_with_delays(job)

    assert job.data() == ["old"]
