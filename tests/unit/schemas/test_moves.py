"""The comparison of two registries only warns, so its own failure must not stop a copy or a restore."""

from exactlog.errors import UnavailableError
from exactlog.schemas.values.moves import warn_of_other_schemas


class OfflineRegistry:
    async def list_offsets(self, _):
        raise UnavailableError("the partition is offline")


async def test_unavailable_registry_of_the_target_gives_one_warning():
    warnings = []

    await warn_of_other_schemas(OfflineRegistry(), {"orders": {1: object()}}, warnings.append)

    (warning,) = warnings
    assert "the partition is offline" in warning
