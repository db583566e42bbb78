"""Plans the scenarios to run: the explicit ones, and those generated from the message declarations."""

from exactlog.core.codec.wire_types import parse_versions
from exactlog.core.protocol.api_keys import APIS, ApiKey
from tests.conformance.differential import (
    scenarios_of_configs,
    scenarios_of_consumer_groups,
    scenarios_of_groups,
    scenarios_of_offsets,
    scenarios_of_produce,
    scenarios_of_reading,
    scenarios_of_share_groups,
    scenarios_of_topics,
    scenarios_of_transactional_groups,
    scenarios_of_transactional_reading,
    scenarios_of_transactions,
)
from tests.conformance.differential.hostile import mutations, sampled
from tests.conformance.differential.scenario import HANDWRITTEN, Scenario
from tests.conformance.differential.valid import FRESH, VALID

MODULES = (
    scenarios_of_configs,
    scenarios_of_consumer_groups,
    scenarios_of_groups,
    scenarios_of_offsets,
    scenarios_of_produce,
    scenarios_of_reading,
    scenarios_of_share_groups,
    scenarios_of_topics,
    scenarios_of_transactional_groups,
    scenarios_of_transactional_reading,
    scenarios_of_transactions,
)
"""Importing these modules registers their scenarios."""

SHARE = 4
"""In versions between the lowest and the highest, a normal run samples one in this many scenarios."""

LEFT_UNANSWERED = {
    (ApiKey.PRODUCE, "topic_data[0].partition_data[0].records null"): "3+",
    (ApiKey.JOIN_GROUP, "protocols twice"): "0-3",
    (ApiKey.ALTER_CONFIGS, "resources twice"): "0+",
    (ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, "groups[0].topics[0].partitions[0] 1"): "0+",
    (ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, "groups[0].topics[0].partitions[0] 7"): "0+",
    (ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, "groups[0].topics[0].partitions[0] highest"): "0+",
}
"""Requests that Apache Kafka never responds to in these versions. To save time, only the lowest version sends them."""


def planned(comparison, api_key, *, is_long):
    """Yield each scenario of an API with each version to run it in. The valid request runs in every version."""
    versions = comparison.common_versions[api_key]
    shares = {version: 1 if is_long or version in {versions[0], versions[-1]} else SHARE for version in versions}
    for version in versions:
        yield _generated(api_key, share=shares[version], lowest=versions[0]), version
    for scenario in HANDWRITTEN[api_key]:
        for version in comparison.versions_of(scenario):
            is_left_out = scenario.is_one_of_many and not is_long and version != versions[-1]
            if sampled(scenario.name, version, share=SHARE if is_left_out else shares[version]):
                yield scenario, version


def _generated(api_key, *, share, lowest):
    """Return a scenario that sends the valid request, and then each sampled mutation as a separate part."""

    def script(peer):
        peer.begin("valid")
        request = VALID[api_key](peer)
        peer.ask(request)
        for name, _ in mutations(request, peer.version, unknown="nobody"):
            if not sampled(name, peer.version, share=share) or _is_left_unanswered(api_key, name, peer.version, lowest):
                continue
            peer.begin(name)
            if api_key in FRESH:
                request = VALID[api_key](peer)
            hostile = dict(mutations(request, peer.version, unknown=peer.name("nobody")))
            peer.ask(hostile.get(name, request))

    return Scenario(api_key, "generated", APIS[api_key].versions, script)


def _is_left_unanswered(api_key, name, version, lowest):
    versions = LEFT_UNANSWERED.get((api_key, name))
    return versions is not None and version != lowest and version in parse_versions(versions)
