"""A Debezium connector in a standalone Kafka Connect worker, which listens only on loopback."""

import re
from collections.abc import Mapping
from pathlib import Path

from demo.ports import reserve_ports
from tests.peers.jars import jars_of_pom
from tests.peers.java_options import QUICK_START
from tests.peers.java_server import JavaServer
from tests.peers.postgresql import PASSWORD, USER
from tests.peers.toolchain import PROJECT


def guide_settings(connector: str, *, port: int, bootstrap: str) -> dict[str, str]:
    """Return the settings of docs/mirror.md for a database, with the addresses and login of a test."""
    page = (PROJECT / "docs/mirror.md").read_text().replace("127.0.0.1:9092", bootstrap)
    common, *others = re.findall(r"```properties\n(.*?)```", page, re.DOTALL)
    names = ("mysql", "mariadb") if connector == "mariadb" else (connector,)
    own = "".join(block for name in names for block in others if f"connector.{name}." in block)
    settings = dict(line.split("=", 1) for line in (common + own).splitlines())
    return settings | {"database.port": str(port), "database.user": USER, "database.password": PASSWORD}


class Debezium(JavaServer):
    """Copies the changes of a database to the topics `db.SCHEMA.TABLE`."""

    name = "Debezium"
    logs = ("connect.log",)
    stop_seconds = 10

    def __init__(self, connector: Mapping[str, str], bootstrap: str) -> None:
        super().__init__()
        self._connector = connector
        self._bootstrap = bootstrap

    def jars(self) -> Path:
        if "mariadb" in self._connector["connector.class"]:
            return jars_of_pom("debezium-mariadb", Path(__file__).with_name("debezium_mariadb_pom.xml"))
        return jars_of_pom("debezium-connectors", Path(__file__).with_name("debezium_pom.xml"))

    def start(self, jars: Path, folder: Path) -> None:
        worker = {
            "bootstrap.servers": self._bootstrap,
            "listeners": f"http://127.0.0.1:{reserve_ports(1)[0]}",
            "key.converter": "org.apache.kafka.connect.json.JsonConverter",
            "value.converter": "org.apache.kafka.connect.json.JsonConverter",
            "offset.storage.file.filename": folder / "offsets",
            "offset.flush.interval.ms": 1000,
            "plugin.discovery": "service_load",
        }
        files: dict[Path, Mapping[str, object]] = {
            folder / "worker.properties": worker,
            folder / "connector.properties": self._connector,
        }
        for path, settings in files.items():
            path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        main = "org.apache.kafka.connect.cli.ConnectStandalone"
        self.run(["java", *QUICK_START, "-Xmx512m", "-cp", f"{jars}/*", main, *map(str, files)])

    def restart(self) -> None:
        """Start a killed worker again. It repeats the changes after its last stored offset."""
        assert self._folder is not None
        self.start(self.jars(), self._folder)

    def require_running(self) -> None:
        assert self._folder is not None
        log = (self._folder / self.logs[0]).read_text(errors="replace")
        if self.has_ended or "Task is being killed" in log:
            raise RuntimeError(f"Debezium has failed:\n{log}")
