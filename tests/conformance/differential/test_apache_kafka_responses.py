"""exactlog responds like Apache Kafka to valid and invalid requests, in every API version that both serve.

`known_differences.py` lists the exceptions, and `docs/reference/compatibility.md` explains them.
"""

import pytest

from exactlog.broker.api_table import API_TABLE
from exactlog.core.codec.wire_types import parse_versions
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.transaction.states import TransactionState
from tests.conformance.differential.known_differences import KNOWN_DIFFERENCES
from tests.conformance.differential.peer import NotServedError
from tests.conformance.differential.scenario import Scenario
from tests.conformance.differential.scenarios import planned
from tests.conformance.differential.states_of_transactions import STATES
from tests.conformance.differential.two_brokers import two_brokers
from tests.conformance.differential.valid import VALID

pytestmark = pytest.mark.xdist_group("differential")

SHOWN_MAX = 60


@pytest.fixture(scope="module")
def comparison(tmp_path_factory):
    """Two fresh brokers, so that both have the same contents."""
    with two_brokers(tmp_path_factory.mktemp("differential")) as comparison:
        yield comparison


@pytest.mark.peer
@pytest.mark.parametrize("api_key", [key for key in API_TABLE if key in VALID], ids=lambda key: API_TABLE[key].name)
def test_responses_are_equal_except_for_known_differences(comparison, api_key, request):
    differences = []
    for scenario, version in planned(comparison, api_key, is_long=request.config.getoption("--long")):
        try:
            differences += comparison.differences(scenario, version)
        except NotServedError:
            continue  # the scenario needs an API that is not served

    unknown = [found for found in differences if not any(known.covers(found) for known in KNOWN_DIFFERENCES)]
    assert not unknown, _told(unknown)
    assert _stale(API_TABLE[api_key].name, differences) == []


@pytest.mark.peer
def test_both_brokers_reach_every_transaction_state(comparison):
    seen = []

    def look(peer):
        peer.state = name
        seen.append(STATES[name](peer, "one").described().transaction_state)

    for name in STATES:
        comparison.differences(Scenario(ApiKey.DESCRIBE_TRANSACTIONS, name, parse_versions("0+"), look), 0)

    nobody_sees = {TransactionState.DEAD, TransactionState.PREPARE_EPOCH_FENCE}
    unknown_id = ""
    assert set(seen[::2]) == {state.kafka_name for state in set(TransactionState) - nobody_sees} | {unknown_id}
    assert seen[::2] == seen[1::2]


def test_every_served_api_has_a_valid_request():
    assert set(API_TABLE) <= set(VALID)


def _stale(api, differences):
    """Return the known differences of an API that were not observed."""
    return [known for known in KNOWN_DIFFERENCES if known.api == api and not any(map(known.covers, differences))]


def _told(differences):
    """Format the differences, merging those that are the same in several versions."""
    versions = {}
    for found in differences:
        versions.setdefault(found._replace(version=None, theirs=str(found.theirs), ours=str(found.ours)), []).append(
            found.version
        )
    lines = [
        f"{found.api} v{min(of)}-{max(of)} [{found.scenario}] {found.path}:\n"
        f"    Apache Kafka {found.theirs[:200]}\n    exactlog     {found.ours[:200]}"
        for found, of in versions.items()
    ]
    rest = [f"... and {len(lines) - SHOWN_MAX} more"] if len(lines) > SHOWN_MAX else []
    return "\n".join([f"{len(lines)} unknown differences", *lines[:SHOWN_MAX], *rest])
