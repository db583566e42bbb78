"""The table of the APIs."""

import re

import pytest

from exactlog.core.codec.wire_types import Versions
from exactlog.core.model.errors import InvariantError
from exactlog.core.protocol import api_keys
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.messages.fetch import FetchRequest
from exactlog.core.protocol.messages.produce import ProduceResponse


def basename(name: str) -> str:
    return re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", name).lower()


def test_every_api_key_is_in_the_table():
    assert set(APIS) == set(ApiKey)
    assert all(api.key == key for key, api in APIS.items())


def test_table_is_indexed_by_plain_ints():
    assert APIS[18].name == "ApiVersions"
    assert APIS.get(999) is None


@pytest.mark.parametrize("api", APIS.values(), ids=lambda api: api.name)
def test_keys_names_and_modules_agree(api):
    assert api.key.name == basename(api.name).upper()
    assert api.request.__name__ == f"{api.name}Request"
    assert api.response.__name__ == f"{api.name}Response"
    assert api.request.__module__.endswith(f".{basename(api.name)}") == api.response.__module__.endswith(
        f".{basename(api.name)}"
    )


def test_produce_is_advertised_from_0_and_served_from_3():
    produce = APIS[ApiKey.PRODUCE]

    assert (produce.advertised, produce.versions) == (Versions(0, 13), Versions(3, 13))


def test_other_apis_advertise_their_declared_versions():
    assert [api.name for api in APIS.values() if api.advertised != api.versions] == ["Produce"]


def test_mismatched_request_and_response_are_rejected():
    with pytest.raises(InvariantError, match="FetchRequest and ProduceResponse"):
        api_keys._api(FetchRequest, ProduceResponse)
