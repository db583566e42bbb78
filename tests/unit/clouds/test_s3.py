"""S3 settings come from the variables and the profile. No test here sends a request."""

import json
import os
import pickle
from datetime import UTC, datetime, timedelta

import pytest
import trustme

from exactlog.backup import BackupUrlError
from exactlog.backup.location import open_store
from exactlog.clouds.s3 import S3Settings, s3_settings
from exactlog.errors import ConfigError

KEYS = {"ACCESS_KEY_ID": "user", "SECRET_ACCESS_KEY": "hidden"}
CONFIG = """
[default]
region = eu-north-1
aws_access_key_id = home
aws_secret_access_key = secret
[profile keyless]
region = eu-west-3
[profile lake]
credential_process = cat {home}/keys.json
max_attempts = 4
services = local
[services local]
s3 =
  endpoint_url = http://127.0.0.1:9
"""


@pytest.fixture
def resolve(monkeypatch, tmp_path):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("BOTO_CONFIG", os.devnull)
    monkeypatch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:9")
    monkeypatch.setattr("socket.socket.connect", lambda *_: pytest.fail("resolving the settings opened a connection"))
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws" / "config").write_text(CONFIG.format(home=tmp_path))

    def resolve(**variables):
        for name, value in variables.items():
            monkeypatch.setenv(f"AWS_{name}", value)
        return s3_settings()

    return resolve


def test_variables_give_the_settings_and_the_keys_stay_hidden(resolve):
    settings = resolve(**KEYS, ENDPOINT_URL="http://127.0.0.1:9/", DEFAULT_REGION="eu-west-1")

    assert settings == S3Settings("http://127.0.0.1:9", "eu-west-1", "user", "hidden")
    assert "hidden" not in repr(settings)


def test_pyarrow_gets_the_private_authority(resolve, tmp_path):
    trustme.CA().cert_pem.write_to_path(tmp_path / "ca.pem")
    settings = resolve(**KEYS, ENDPOINT_URL="http://127.0.0.1:9", CA_BUNDLE=str(tmp_path / "ca.pem"))

    _, (options,) = settings.arrow_filesystem().__reduce__()

    assert (options["region"], options["tls_ca_file_path"]) == ("us-east-1", str(tmp_path / "ca.pem"))


def test_default_profile_applies_unless_the_variables_name_credentials(resolve):
    assert resolve().with_current_keys() == S3Settings(None, "eu-north-1", "home", "secret")
    assert resolve(EC2_METADATA_DISABLED="false") == S3Settings(has_role=True)


def test_task_gets_the_renewed_keys_of_a_profile(resolve, tmp_path):
    def issue(key, year):
        keys = {"Version": 1, "AccessKeyId": key, "SecretAccessKey": "s", "SessionToken": "t"}
        (tmp_path / "keys.json").write_text(json.dumps(keys | {"Expiration": f"{year}-01-01T00:00:00Z"}))

    issue("expired", 2001)
    settings = resolve(PROFILE="lake")
    issue("renewed", 2999)

    sent = pickle.loads(pickle.dumps(settings))
    assert sent == S3Settings("http://127.0.0.1:9", "us-east-1", "renewed", "s", "t", attempts_max=4)


def test_backup_without_keys_does_not_use_the_instance_role(resolve):
    assert resolve(PROFILE="keyless") == S3Settings(region="eu-west-3")
    with pytest.raises(BackupUrlError, match="no S3 credentials"):
        open_store("s3://bucket/a")


@pytest.mark.parametrize("name", ["ACCESS_KEY_ID", "ENDPOINT_URL", "MAX_ATTEMPTS", "CA_BUNDLE", "PROFILE"])
def test_wrong_variable_is_named(resolve, name):
    with pytest.raises(ConfigError, match=f"AWS_{name}"):
        resolve(**{name: "wrong"})


@pytest.mark.parametrize(("minutes", "used"), [(60, "first"), (14, "first"), (9, "second")])
def test_temporary_keys_are_shared_until_they_are_about_to_expire(resolve, tmp_path, minutes, used):
    end = (datetime.now(UTC) + timedelta(minutes=minutes)).isoformat()
    for key in ("first", "second"):
        keys = {"Version": 1, "AccessKeyId": key, "SecretAccessKey": "s", "SessionToken": "t", "Expiration": end}
        (tmp_path / "keys.json").write_text(json.dumps(keys))
        current = resolve(PROFILE="lake").with_current_keys()

    assert current.access_key == used


def test_keys_that_another_program_writes_to_the_profile_are_used(resolve, tmp_path):
    settings = resolve()
    (tmp_path / ".aws" / "credentials").write_text("[default]\naws_access_key_id = new\naws_secret_access_key = s\n")

    assert settings.with_current_keys().access_key == "new"
