"""A real etcd for the tests of this folder."""

import pytest

from demo.etcd import Etcd, EtcdMissingError, find_etcd
from tests.peers import PeerMissingError, only_one_at_a_time
from tests.peers.gate import skip_without_peer


@pytest.fixture(scope="module")
def etcd_program():
    with skip_without_peer(), only_one_at_a_time("etcd"):
        try:
            return find_etcd()
        except EtcdMissingError as error:
            raise PeerMissingError(str(error)) from error


@pytest.fixture(scope="module")
def etcd(etcd_program, tmp_path_factory):
    with Etcd(etcd_program, tmp_path_factory.mktemp("etcd")) as running:
        yield running
