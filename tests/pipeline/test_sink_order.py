"""On two executors, where a writer reads its own shuffle blocks first, each partition gets the DataFrame's order."""

import json
import subprocess
import sys

import pytest

from exactlog.testing import Broker
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import PROJECT, require_tools
from tests.pipeline import order_program
from tests.support.written_topics import committed_in

pytestmark = [pytest.mark.peer, pytest.mark.timeout(1800), pytest.mark.xdist_group("own_spark")]

COUNTS = dict.fromkeys(["unsorted", "sorted", "ties", "encrypted"], order_program.ROWS)
COUNTS["stream"] = sum(order_program.MICRO_BATCH_ROWS)


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    """The address of a broker to which the program has written."""
    with skip_without_peer():
        require_tools("java")
    with Broker(config={"num.partitions": 4}) as broker:
        arguments = [broker.bootstrap_servers, tmp_path_factory.mktemp("order")]
        subprocess.run([sys.executable, "-m", order_program.__name__, *arguments], cwd=PROJECT, check=True)
        yield broker.bootstrap_servers


@pytest.mark.parametrize("topic", COUNTS)
def test_each_partition_gets_its_rows_in_order(written, topic):
    partitions = committed_in(written, topic).values()
    ids = [[json.loads(each.record.value)["id"] for each in records] for records in partitions]

    assert sorted(number for own in ids for number in own) == list(range(COUNTS[topic]))
    assert all(own == sorted(own) for own in ids)
