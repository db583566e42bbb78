"""The cached encoding of a successful Produce response equals the general one."""

from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.codec.message_codec import encode_bytes
from exactlog.core.codec.message_schema import versions_of
from exactlog.core.protocol.messages.produce import (
    PartitionProduceResponse,
    ProduceResponse,
    TopicProduceData,
    TopicProduceResponse,
)
from exactlog.core.protocol.produce_success import encode_success

INT64 = st.integers(-(2**63), 2**63 - 1)
RESULTS = st.builds(
    PartitionProduceResponse,
    index=st.integers(0, 2**31 - 1),
    base_offset=INT64,
    log_append_time_ms=INT64,
    log_start_offset=INT64,
    error_code=st.just(0),
)


@given(st.text("ab.", max_size=249), st.uuids(), RESULTS)
def test_success_has_the_bytes_of_the_general_encoder_in_every_version(name, topic_id, result):
    topic = TopicProduceResponse(name=name, topic_id=topic_id, partition_responses=(result,))
    versions = versions_of(ProduceResponse)

    for version in range(versions.lowest, versions.highest + 1):
        encoded = encode_success(version, TopicProduceData(name=name, topic_id=topic_id), result)
        assert encoded == encode_bytes(ProduceResponse(responses=(topic,)), version)
