"""The limit on transactional ids, and the metric that reports how full each limit is."""

from exactlog.core.model.error_code import ErrorCode
from exactlog.testing import Broker
from tests.support.isolated_reader import read_on, values
from tests.support.raw_client import RawClient
from tests.support.raw_transactions import TransactionalProducer
from tests.support.transaction_steps import settle


def usage(broker, limit):
    return broker.metrics()[f'exactlog_limit_usage_ratio{{limit="{limit}"}}']


def test_job_with_a_new_id_for_each_checkpoint_continues_past_the_limit():
    with Broker(config={"in.memory": True, "transactional.ids.max": 4}) as broker, RawClient(broker.port) as raw:
        topic = raw.create_topic()
        producers = [TransactionalProducer(raw, f"sink-{number}") for number in range(6)]
        ratios = []
        for number, producer in enumerate(producers):
            assert producer.init() is ErrorCode.NONE
            producer.produce((topic, 0, b"%d" % number))
            assert usage(broker, "open_transactions") == 1 / 50_000
            assert producer.end() is ErrorCode.NONE
            settle(raw, producer.transactional_id)
            ratios.append(usage(broker, "transactional_ids"))

        assert ratios == [0.25, 0.5, 0.75, 1, 1, 1]
        assert usage(broker, "partition_producers") == 6 / 100_000
        assert values(read_on(raw, topic)) == [b"%d" % number for number in range(6)]
        assert producers[0].add((topic, 0)) == [ErrorCode.INVALID_PRODUCER_ID_MAPPING]
        assert producers[2].add((topic, 0)) == [ErrorCode.NONE]
