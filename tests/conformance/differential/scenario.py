"""The registry of scenarios, by the API that they test.

A scenario is a function of `peer` that sends requests to one broker. It runs on both brokers, in every version of its
API that both serve, and each response to `peer.ask` is compared. Names from `peer.name` are the same on both brokers
and unique to the scenario.
"""

from collections import defaultdict
from collections.abc import Callable
from typing import NamedTuple

from exactlog.core.codec.wire_types import Versions, parse_versions
from exactlog.core.protocol.api_keys import ApiKey


class Scenario(NamedTuple):
    """One script.

    Attributes:
        api_key: the API whose versions the script runs in.
        name: the name that reports and `known_differences.py` use.
        versions: the versions that the script applies to.
        script: sends the requests to one broker.
        is_one_of_many: whether a normal run only samples it in the lowest version too.
    """

    api_key: ApiKey
    name: str
    versions: Versions
    script: Callable
    is_one_of_many: bool = False


HANDWRITTEN: dict[ApiKey, list[Scenario]] = defaultdict(list)
"""The scenarios of each API, in source order."""


def scenario(api_key, versions="0+"):
    """Register a script under its function name."""

    def register(script):
        name = script.__name__.removeprefix("_").replace("_", " ")
        assert all(other.name != name for other in HANDWRITTEN[api_key]), f"two scenarios {name}"
        HANDWRITTEN[api_key].append(Scenario(api_key, name, parse_versions(versions), script))
        return script

    return register
