"""API version negotiation."""

from collections.abc import Mapping
from typing import Final

import msgspec

from exactlog.core.codec.wire_types import Versions
from exactlog.core.model.errors import UnsupportedError
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.messages.api_versions import ApiVersionsResponse

VERSION_MAX: Final = 32_767


class BrokerVersions(msgspec.Struct, frozen=True):
    """The API versions and feature levels (KIP-584) that a broker reported.

    `features` has the levels that the broker supports. `finalized` has the levels that its cluster uses.
    """

    broker: str
    served: Mapping[int, Versions]
    features: Mapping[str, Versions] = {}
    finalized: Mapping[str, int] = {}
    lacks_signing_keys: bool = False

    def serves(self, api_key: ApiKey) -> bool:
        """Return whether the broker and this client share a version of the API."""
        served = self.served.get(api_key)
        ours = APIS[api_key].versions
        return served is not None and served.lowest <= ours.highest and served.highest >= ours.lowest

    def pick(self, api_key: ApiKey, *, at_least: int = 0, at_most: int = VERSION_MAX) -> int:
        """Return the highest shared version from `at_least` to `at_most`, or raise `UnsupportedError`."""
        api = APIS[api_key]
        served = self.served.get(api_key)
        if served is None:
            raise UnsupportedError(f"{self.broker} does not support {api.name}")
        version = min(served.highest, api.versions.highest, at_most)
        if version < max(served.lowest, api.versions.lowest, at_least):
            raise UnsupportedError(
                f"{self.broker} supports {api.name} versions {served.lowest} to {served.highest}; "
                f"this call needs {max(api.versions.lowest, at_least)} to {min(api.versions.highest, at_most)}"
            )
        return version

    def check_feature(self, name: str, *, level: int) -> None:
        """Raise `UnsupportedError` unless the broker supports the feature at this level."""
        levels = self.features.get(name)
        if levels is None:
            raise UnsupportedError(f"{self.broker} does not have the feature {name}")
        if level not in levels:
            raise UnsupportedError(
                f"{self.broker} has the feature {name} at level {levels.lowest} to {levels.highest}, not {level}"
            )


def served_versions(broker: str, response: ApiVersionsResponse) -> BrokerVersions:
    """Convert an ApiVersions response."""
    served = {api.api_key: Versions(api.min_version, api.max_version) for api in response.api_keys}
    features = {
        feature.name: Versions(feature.min_version, feature.max_version) for feature in response.supported_features
    }
    finalized = {feature.name: feature.max_version_level for feature in response.finalized_features}
    return BrokerVersions(broker, served, features, finalized, response.lacks_signing_keys)
