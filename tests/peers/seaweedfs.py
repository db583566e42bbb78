"""A real S3 server: SeaweedFS from conda-forge, on loopback, with the same keys as the emulator in `s3_server`."""

import json
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any
from uuid import uuid4

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from demo.ports import reserve_ports
from tests.peers.conda_forge_programs import conda_forge_program
from tests.peers.s3_server import ACCESS_KEY, REGION, SECRET_KEY, S3Endpoint
from tests.support.waiting import wait_until

_PORT_FLAGS = [f"-{role}.port{kind}" for role in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
_FLAGS = [
    "-s3",
    "-dir=.",
    "-s3.config=identities.json",
    "-ip=127.0.0.1",
    "-ip.bind=127.0.0.1",
    "-master.telemetry=false",
    "-s3.port.iceberg=0",
    "-s3.localSocket=s3.sock",
    "-filer.localSocket=filer.sock",
    # Each bucket takes several volumes, which are files that start empty.
    "-master.volumeSizeLimitMB=64",
    "-volume.max=5000",
    "-volume.minFreeSpace=100MiB",
]


@dataclass(frozen=True)
class SeaweedFS(S3Endpoint):
    @cached_property
    def client(self) -> Any:
        """A boto3 client, to prepare and inspect buckets without the code under test."""
        return boto3.client(
            "s3",
            endpoint_url=self.endpoint,
            region_name=REGION,
            aws_access_key_id=ACCESS_KEY,
            aws_secret_access_key=SECRET_KEY,
            config=Config(proxies={}, retries={"max_attempts": 0}),
        )

    def create_bucket(self) -> str:
        """Create an empty bucket that accepts writes, and return its name."""
        return wait_until(self.try_new_bucket)

    def try_new_bucket(self) -> str | None:
        """Create a bucket, and return its name if it has stored an object.

        The S3 port can open before the volume server has joined. Also, a bucket's first write creates its volumes, and
        a heartbeat in that moment can leave the master without a writable one.
        """
        name = f"bucket-{uuid4().hex[:12]}"
        with suppress(BotoCoreError, ClientError):
            self.client.create_bucket(Bucket=name)
            self.client.put_object(Bucket=name, Key="probe", Body=bytes(4096))
            self.client.delete_object(Bucket=name, Key="probe")
            return name
        return None


@contextmanager
def running_seaweedfs() -> Iterator[SeaweedFS]:
    """Run a server. It takes several seconds to start, so share one among the tests of a module.

    Raises:
        PeerMissingError: neither `weed` nor micromamba is installed.
    """
    program = conda_forge_program("weed", package="seaweedfs")
    ports = reserve_ports(len(_PORT_FLAGS))
    command = [program, "server", *_FLAGS, *(f"{flag}={port}" for flag, port in zip(_PORT_FLAGS, ports, strict=True))]
    user = {"name": "test", "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}], "actions": ["Admin"]}
    with tempfile.TemporaryDirectory(prefix="seaweedfs-") as folder:
        Path(folder, "identities.json").write_text(json.dumps({"identities": [user]}))
        log = Path(folder, "output.log")
        # The server would read proxies, keys and further settings from the environment and the home directory.
        environment = {"HOME": folder, "TMPDIR": folder}
        with (
            log.open("wb") as output,
            subprocess.Popen(command, cwd=folder, env=environment, stdout=output, stderr=output) as process,
        ):
            try:
                server = SeaweedFS(ports[0])
                wait_until(lambda: process.poll() is not None or server.try_new_bucket(), timeout_s=180)
                if process.poll() is not None:
                    raise RuntimeError(f"SeaweedFS exited with code {process.returncode}:\n{log.read_text()[-2000:]}")
                yield server
            finally:
                process.kill()
                for port in ports:  # No flag moves these sockets.
                    for socket in Path("/tmp").glob(f"seaweedfs-*-grpc-{port}.sock"):
                        socket.unlink()
