"""The addresses and variables of Azure and Google. No test here creates a client."""

import pickle
from unittest.mock import patch

import pytest

from exactlog.clouds import azure
from exactlog.clouds.addresses import parse_address
from exactlog.errors import ConfigError
from exactlog.pipeline.export.iceberg.io import location_of, path_of
from tests.peers.cloud_emulators import set_cloud_variables

SECRET = "c2VjcmV0"
LONG = "abfss://lake@shop.dfs.core.windows.net/a/b"


@pytest.fixture
def resolve(monkeypatch, tmp_path):
    def settings(address, **variables):
        set_cloud_variables(monkeypatch, HOME=str(tmp_path), **variables)
        return parse_address(address).settings()

    return settings


@pytest.mark.parametrize("text", [LONG, "az://lake/a/b/", "abfs://lake/a/b", "ABFSS://lake@shop/a/b"])
def test_azure_address_has_one_spelling(resolve, text):
    assert resolve(text, AZURE_STORAGE_ACCOUNT="shop").url(parse_address(text).path) == LONG
    assert path_of(LONG) == "lake/a/b"


@pytest.mark.parametrize(
    ("variables", "login"),
    [
        ({"AZURE_STORAGE_KEY": SECRET}, {"account_key": SECRET}),
        ({"AZURE_STORAGE_ACCOUNT_KEY": f"{SECRET}\r\n"}, {"account_key": SECRET}),
        (
            {"AZURE_STORAGE_CONNECTION_STRING": f"AccountName=shop;AccountKey={SECRET}==;"},
            {"account_key": f"{SECRET}=="},
        ),
        ({"AZURE_STORAGE_SAS_TOKEN": f"?sig={SECRET}"}, {"sas_token": f"?sig={SECRET}"}),
        (
            {"AZURE_TENANT_ID": "t", "AZURE_CLIENT_ID": "c", "AZURE_CLIENT_SECRET": SECRET},
            {"tenant_id": "t", "client_id": "c", "client_secret": SECRET},
        ),
        ({"AZURE_CREDENTIAL_TYPE": "managed_identity"}, {}),
        ({"AZURE_CLIENT_ID": "c", "AZURE_TENANT_ID": "t"}, {"client_id": "c"}),
        ({"AZURE_CLIENT_ID": "c", "AZURE_TENANT_ID": "t", "AZURE_FEDERATED_TOKEN_FILE": "token"}, {}),
        ({"AZURE_CLIENT_ID": "c", "AZURE_USE_AZURE_CLI": "true"}, {}),
    ],
)
def test_azure_login_reaches_a_task_and_is_never_shown(resolve, variables, login):
    settings = pickle.loads(pickle.dumps(resolve(LONG, **variables)))

    settings.require_credentials()
    assert (settings.endpoint, settings.login()) == ("https://shop.blob.core.windows.net", login)
    assert SECRET not in repr(settings)


@pytest.mark.parametrize(
    ("address", "variables"),
    [
        ("az://lake/a", {"AZURE_STORAGE_KEY": SECRET}),
        ("abfss://lake@shop.example.com/a", {"AZURE_STORAGE_KEY": SECRET}),
        (f"{LONG}?sv=1&sig={SECRET}", {"AZURE_STORAGE_KEY": SECRET}),
        (LONG, {}),
        (LONG, {"AZURE_STORAGE_ACCOUNT": "other", "AZURE_STORAGE_KEY": SECRET}),
        (LONG, {"AZURE_STORAGE_KEY": f'"{SECRET}"'}),
        (LONG, {"AZURE_STORAGE_CONNECTION_STRING": "DefaultEndpointsProtocol=https"}),
        ("gs://lake/a", {}),
        (f"s3://lake/a?X-Amz-Signature={SECRET}", {}),
        ("gs://lake/a", {"GOOGLE_APPLICATION_CREDENTIALS": f'{{"private_key": "{SECRET}"}}'}),
    ],
)
def test_incomplete_or_conflicting_settings_are_rejected_without_their_secret(resolve, address, variables):
    with pytest.raises(ConfigError) as raised:
        resolve(address, **variables).require_credentials()

    assert SECRET not in str(raised.value)


def test_token_of_an_iceberg_catalog_replaces_the_login_of_the_environment(monkeypatch):
    set_cloud_variables(monkeypatch, AZURE_STORAGE_KEY=SECRET)
    issued = {f"adls.sas-token.{name}.dfs.core.windows.net": f"sig={name}" for name in ("shop2", "shop")}

    assert location_of(LONG, issued).store.login() == {"sas_token": "?sig=shop"}
    assert location_of("gs://lake/a", {"gcs.oauth2.token": "t"}).store.token == "t"


def test_user_assigned_identity_is_passed_to_each_library(resolve, monkeypatch):
    monkeypatch.setattr(azure, "_arrow_filesystem", azure._arrow_filesystem.__wrapped__)
    settings = resolve(LONG, AZURE_CLIENT_ID="c")

    with patch("pyarrow.fs.AzureFileSystem") as arrow, patch("obstore.store.AzureStore") as obstore:
        settings.arrow_filesystem()
        settings.object_store("lake")

    assert arrow.call_args.kwargs["client_id"] == "c"
    assert obstore.call_args.kwargs["config"]["client_id"] == settings.delta_options()["client_id"] == "c"
