"""Apart from exactlog's own fields, our encoding equals that of kio, which is generated from Kafka's descriptors."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.codec.message_codec import decode, encode_bytes
from tests.conformance.wire.kio_messages import (
    decode_with_kio,
    encode_with_kio,
    kio_class,
    numbers_kio_can_hold,
    to_kio,
    without_our_own,
)
from tests.unit.core.codec.message_strategies import (
    FEW_EXAMPLES,
    MESSAGES,
    MESSAGES_AND_VERSIONS,
    messages,
    name_of,
    samples,
)

# kio lacks the versions that Kafka 4.0 removed. The descriptor tests cover those.
UNKNOWN_TO_KIO = {
    "CreateAcls": {0},
    "CreateTopics": {0, 1},
    "DeleteAcls": {0},
    "DeleteTopics": {0},
    "DescribeAcls": {0},
    "DescribeConfigs": {0},
    "DescribeLogDirs": {0},
    "ListOffsets": {0},
    "OffsetCommit": {0, 1},
    "OffsetFetch": {0},
    "OffsetForLeaderEpoch": {0, 1},
    "WriteTxnMarkers": {0},
}
UNKNOWN_NAMES = {
    f"{api}{kind}-v{version}"
    for api, versions in UNKNOWN_TO_KIO.items()
    for version in versions
    for kind in ("Request", "Response")
}
KNOWN_TO_KIO = [case for case in MESSAGES_AND_VERSIONS if name_of(case) not in UNKNOWN_NAMES]


def check_against_kio(message, version):
    """Check that both encoders produce the same bytes, and that both decoders read them back."""
    message = without_our_own(message)
    entity = to_kio(message, version, kio_class(type(message), version))

    encoded = encode_bytes(message, version)

    assert encoded == encode_with_kio(entity)
    assert decode_with_kio(type(entity), encoded) == entity
    assert decode(type(message), version, encoded) == message


@pytest.mark.parametrize("message_class", MESSAGES)
def test_sample_of_every_version_has_the_same_bytes_as_in_kio(message_class):
    known = [
        (message, version) for message, version in samples(message_class) if (message_class, version) in KNOWN_TO_KIO
    ]

    assert known
    for message, version in known:
        check_against_kio(message, version)


@pytest.mark.slow
@pytest.mark.parametrize("case", KNOWN_TO_KIO, ids=name_of)
@FEW_EXAMPLES
@given(data=st.data())
def test_random_message_has_the_same_bytes_as_in_kio(case, data):
    message_class, version = case

    check_against_kio(data.draw(messages(message_class, version, numbers_kio_can_hold)), version)


def test_kio_knows_all_but_a_few_versions():
    unknown = {name_of(case) for case in MESSAGES_AND_VERSIONS if kio_class(*case) is None}

    assert unknown == UNKNOWN_NAMES
