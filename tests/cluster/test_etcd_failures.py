"""The state store while members of a real etcd are silent or slow."""

import signal
import threading

import pytest
from msgspec.structs import replace

from demo.etcd import three_etcd_members
from exactlog.cluster.errors import EtcdUnavailableError
from exactlog.cluster.protocol.state_store import EtcdStateStore
from exactlog.core.cluster.cluster_state_format import ClusterState

pytestmark = [pytest.mark.peer, pytest.mark.same_on_either]

STATE = ClusterState(cluster_id="c", history="h", epoch=1, leader=None, in_sync=("a",), members=())


def test_write_succeeds_while_any_one_member_of_etcd_is_frozen_but_not_without_a_quorum(etcd_program, tmp_path):
    revision = 0
    with three_etcd_members(etcd_program, tmp_path) as members:
        for index, frozen in enumerate(members):
            urls = ",".join(each.url for each in members[index:] + members[:index])
            store = EtcdStateStore(urls, "frozen", timeout_s=15)
            frozen.send_signal(signal.SIGSTOP)
            written = store.compare_and_set(revision, replace(STATE, epoch=index + 1))
            frozen.send_signal(signal.SIGCONT)
            assert written.cluster.epoch == index + 1
            assert store.read() == written
            revision = written.revision

        for frozen in members[:2]:
            frozen.send_signal(signal.SIGSTOP)
        with pytest.raises(EtcdUnavailableError, match=f"{members[0].port}: timed out"):
            EtcdStateStore(urls, "frozen", timeout_s=1).compare_and_set(revision, STATE)


class LosesFirstResponse(EtcdStateStore):
    def __init__(self, url):
        super().__init__(url, "lost", timeout_s=10)
        self._first = threading.Lock()

    def _post(self, *arguments, **options):
        response = super()._post(*arguments, **options)
        if self._first.acquire(blocking=False):
            threading.Event().wait(10)
        return response


def test_repeated_write_recognizes_its_own_state_but_not_that_of_another_writer(etcd):
    store = LosesFirstResponse(etcd.url)
    written = store.compare_and_set(0, STATE)

    assert written.cluster == STATE
    assert LosesFirstResponse(etcd.url).compare_and_set(0, replace(STATE, epoch=2)) is None
    assert store.read() == written
