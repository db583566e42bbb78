"""Checks of the client matrix: every gap has a reason, and every feature and client is covered."""

from tests.conformance.clients.adapters import CLIENTS, FEATURES


def test_every_gap_names_a_known_feature_and_has_a_reason():
    for client in CLIENTS.values():
        assert client.cannot.keys() <= FEATURES
        assert all(len(reason.split()) >= 3 for reason in client.cannot.values())


def test_every_client_joins_groups_and_every_feature_has_a_client():
    assert all("member" not in client.cannot for client in CLIENTS.values())
    assert all(any(feature not in client.cannot for client in CLIENTS.values()) for feature in FEATURES)


def test_java_clients_have_no_gaps():
    assert CLIENTS["java-4.4"].cannot == CLIENTS["java-3.9"].cannot == {}
