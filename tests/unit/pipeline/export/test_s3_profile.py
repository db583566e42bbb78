"""One AWS profile, with a private certificate authority, serves every library that talks to S3."""

import os
from contextlib import closing

import boto3
import pytest
import trustme

from exactlog.backup import create_backup, list_cuts
from exactlog.pipeline import export_delta, export_iceberg
from exactlog.testing import Broker
from tests.peers.s3_server import running_s3_server
from tests.support.raw_client import RawClient, batch_of
from tests.support.spark_in_process import SparkInProcess


@pytest.mark.slow
def test_profile_with_a_private_authority_serves_a_backup_and_both_exports(tmp_path, monkeypatch):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
    with Broker(tmp_path / "data") as broker, RawClient(broker.port) as raw:
        raw.produce(raw.create_topic("orders"), batch_of(b"a"))

    with running_s3_server(tmp_path / "server.pem", tmp_path / "server.pem") as server:
        server.export(monkeypatch)
        for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
            monkeypatch.delenv(name)
        (tmp_path / "config").write_text(
            f"[default]\naws_access_key_id = a\naws_secret_access_key = b\nca_bundle = {tmp_path}/ca.pem\n"
        )
        for name in ("AWS_ENDPOINT_URL", "AWS_METADATA_ENDPOINT", "AWS_EC2_METADATA_SERVICE_ENDPOINT"):
            monkeypatch.setenv(name, f"https://127.0.0.1:{server.port}")
        monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
        monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", os.devnull)
        monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
        with closing(boto3.Session().client("s3")) as client:
            client.create_bucket(Bucket="lake")

        assert [create_backup("s3://lake/backup", tmp_path / "data")] == list_cuts("s3://lake/backup")
        for export in (export_delta, export_iceberg):
            assert export(SparkInProcess(), path="s3://lake/backup", target=f"s3://lake/{export.__name__}").rows == 1
