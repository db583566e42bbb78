"""A valid request succeeds in every served version of every API.

`RawClient.receive` checks that the whole response decodes in that version, with no bytes left over.
"""

import msgspec
import pytest

from exactlog.broker.api_table import API_TABLE
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from tests.support.valid_requests import VALID_REQUESTS, prepare, prepare_share_groups

SERVED = [
    pytest.param(api.key, version, id=f"{api.name}-{version}")
    for api in API_TABLE.values()
    for version in range(APIS[api.key].versions.lowest, api.max_version + 1)
]
WITHOUT_SECURITY = {
    ApiKey.SASL_HANDSHAKE: f"response.error_code = {ErrorCode.ILLEGAL_SASL_STATE:d}",
    ApiKey.SASL_AUTHENTICATE: f"response.error_code = {ErrorCode.ILLEGAL_SASL_STATE:d}",
    ApiKey.DESCRIBE_ACLS: f"response.error_code = {ErrorCode.SECURITY_DISABLED:d}",
    ApiKey.CREATE_ACLS: f"response.results[0].error_code = {ErrorCode.SECURITY_DISABLED:d}",
    ApiKey.DELETE_ACLS: f"response.filter_results[0].error_code = {ErrorCode.SECURITY_DISABLED:d}",
}
"""The errors of a broker without SASL and ACLs, as in Kafka. tests/security has the successful cases."""
_ELECTION = "response.replica_election_results[0].partition_result[0]"
EXPECTED_ERRORS = WITHOUT_SECURITY | {
    ApiKey.ELECT_LEADERS: f"{_ELECTION}.error_code = {ErrorCode.ELECTION_NOT_NEEDED:d}"
}


def errors_in(value, path="response"):
    """Return every non-zero error code in a response, with its field path."""
    if isinstance(value, tuple):
        return [error for index, item in enumerate(value) for error in errors_in(item, f"{path}[{index}]")]
    if not isinstance(value, msgspec.Struct):
        return []
    found = []
    for name in value.__struct_fields__:
        field = getattr(value, name)
        if name.endswith("error_code"):
            found += [f"{path}.{name} = {field}"] if field else []
        else:
            found += errors_in(field, f"{path}.{name}")
    return found


def test_every_served_api_has_a_valid_request():
    assert set(VALID_REQUESTS) == set(API_TABLE)


@pytest.mark.sample(40)
@pytest.mark.parametrize(("api_key", "version"), SERVED)
def test_valid_request_succeeds_in_every_version(raw, topic, api_key, version):
    prepare(raw, topic)
    prepare_share_groups(raw, topic, api_key)
    response = raw.ask(VALID_REQUESTS[api_key](topic, version), version)

    if (api_key, version) == (ApiKey.JOIN_GROUP, 4):  # required by KIP-394; version 4 has no static members
        assert response.error_code == ErrorCode.MEMBER_ID_REQUIRED
        return
    assert isinstance(response, APIS[api_key].response)
    assert errors_in(response) == ([EXPECTED_ERRORS[api_key]] if api_key in EXPECTED_ERRORS else [])


@pytest.mark.sample(40)
@pytest.mark.parametrize(("api_key", "version"), SERVED)
def test_request_does_not_disturb_the_next_one_on_its_connection(raw, topic, api_key, version):
    raw.send_all((VALID_REQUESTS[api_key](topic, version), version), (ApiVersionsRequest(), 0))

    raw.receive()
    assert raw.receive().error_code == 0
