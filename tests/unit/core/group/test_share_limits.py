"""A shard at a fixed limit rejects new share state, serves what exists, and has room again after a deletion."""

from uuid import UUID

import pytest

from exactlog.core.group.share.machine import ShareMachine
from exactlog.core.group.share.membership import write_group
from exactlog.core.group.share.runs import SharePartition
from exactlog.core.group.share.share_group_format import StoredWindow
from exactlog.core.group.share.state import ShareDraft
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError


def add_group(machine, number, draft):
    write_group(machine.find(str(number), may_create=True).group_id, 1, draft)


def add_settings(machine, number, draft):
    machine.configure(str(number), {"share.delivery.count.limit": "3"}, draft)


def add_window(machine, number, draft):
    machine.start_windows({SharePartition(str(number // 100), UUID(int=1), number): StoredWindow()}, draft)


def delete_group(machine, number, draft):
    draft.records += machine.delete_group(str(number), None).records


def delete_settings(machine, number, draft):
    machine.configure(str(number), {}, draft)


@pytest.mark.parametrize(
    ("add", "delete", "limit", "error"),
    [
        (add_group, delete_group, 10_000, ErrorCode.GROUP_MAX_SIZE_REACHED),
        (add_settings, delete_settings, 10_000, ErrorCode.POLICY_VIOLATION),
        pytest.param(add_window, delete_group, 100_000, ErrorCode.POLICY_VIOLATION, marks=pytest.mark.slow),
    ],
)
def test_limit_rejects_only_new_state_until_some_is_deleted(add, delete, limit, error):
    machine = ShareMachine(lambda _: False, lambda _: True)

    def apply(change, number):
        draft = ShareDraft()
        change(machine, number, draft)
        for record in draft.records:
            machine.replay(record)

    for number in range(limit):
        apply(add, number)
    apply(add, 0)
    with pytest.raises(KafkaError) as raised:
        apply(add, limit)
    assert raised.value.error_code is error
    apply(delete, 0)
    apply(add, limit)
