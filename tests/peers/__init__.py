"""Real external programs (Apache Kafka, Go programs, Maven artifacts), fetched or built once into `.cache/`.

The launchers do not need pytest, so benchmarks use them too. They raise `PeerMissingError` if a required tool is not
installed. The fixtures in `tests/conftest.py` turn that into a skip, or into a failure in continuous integration
(`CI=true`).
"""

from tests.peers.toolchain import CACHE, PROJECT, PeerMissingError, only_one_at_a_time, require_tools

__all__ = ["CACHE", "PROJECT", "PeerMissingError", "only_one_at_a_time", "require_tools"]
