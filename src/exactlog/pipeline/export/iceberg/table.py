"""An Iceberg table in its catalog: loads it, creates it, and sends commits that are never rebased."""

import logging
from pathlib import Path

from pyiceberg.catalog import Catalog
from pyiceberg.exceptions import (
    CommitFailedException,
    ForbiddenError,
    NoSuchNamespaceError,
    NoSuchTableError,
    TableAlreadyExistsError,
    UnauthorizedError,
)
from pyiceberg.partitioning import PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table import Table, Transaction
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.update import AssertTableUUID

from exactlog.core.model.errors import ExactlogError
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.export.iceberg.catalog import (
    IcebergError,
    TableAddress,
    library_errors,
    open_catalog,
)
from exactlog.pipeline.export.iceberg.hint import write_version_hint
from exactlog.pipeline.export.iceberg.io import location_of, url_of
from exactlog.pipeline.export.iceberg.sent_snapshots import has_any, snapshots_of
from exactlog.pipeline.export.table.target import (
    TargetError,
    require_empty,
    table_missing,
    unknown_outcome,
)
from exactlog.pipeline.locations import Location
from exactlog.secret_text import first_line, safe_cause, without_secrets

_log = logging.getLogger("exactlog.pipeline")


class IcebergTable:
    """One table, and the metadata that was loaded last."""

    def __init__(self, address: TableAddress) -> None:
        self._address = address
        self._catalog: Catalog | None = None
        self._loaded: Table | None = None

    def close(self) -> None:
        if self._catalog is not None:
            self._catalog.close()
            self._catalog = None

    @property
    def table(self) -> Table:
        assert self._loaded is not None, "the table has been loaded"
        return self._loaded

    def _connected(self) -> Catalog:
        self._catalog = self._catalog or open_catalog(self._address)
        return self._catalog

    def location(self) -> Location:
        return location_of(self.table.location(), self.table.io.properties)

    def load(self) -> bool:
        """Load the table's newest metadata, and return False if the catalog has no such table.

        Raises:
            TableMissingError: the user's catalog had the table before.
        """
        file = self._address.catalog_file
        if file is not None and not file.exists():
            return False
        with library_errors(f"load the table {self._address}"):
            try:
                self._loaded = self._connected().load_table(self._address.identifier)
            except (NoSuchTableError, NoSuchNamespaceError) as error:
                if self._loaded is not None and file is None:
                    raise table_missing(self._address) from safe_cause(error)
                return False
        wanted, found = self._address.location, self.location()
        if wanted is not None and not _is_same_place(wanted, found):
            raise TargetError(
                f"the catalog's table {'.'.join(self._address.identifier)} is at {found}, not at {wanted}",
                hint="An Iceberg table cannot be moved or copied. Export to its own location, or into a new table.",
            )
        return True

    def create(self, schema: Schema, spec: PartitionSpec, properties: dict[str, str]) -> None:
        address, identifier = self._address, self._address.identifier
        if address.location is not None:
            self._require_unused(address.location)
        elif (address.catalog or "").startswith("sqlite:"):
            self._require_namespace_location()
        catalog = self._connected()
        with library_errors(f"create the table {address}"):
            try:
                if not catalog.namespace_exists(identifier[:-1]):
                    catalog.create_namespace(identifier[:-1])
            except Exception:  # If another run was first, a SQL catalog raises its database's own error.
                if not catalog.namespace_exists(identifier[:-1]):
                    raise
            try:
                catalog.create_table(
                    identifier,
                    schema,
                    location=None if address.location is None else url_of(address.location),
                    partition_spec=spec,
                    properties=properties,
                )
            except TableAlreadyExistsError:
                _log.debug("another run has created %s", address)
        if not self.load():
            raise IcebergError(f"the catalog does not list the table {address} that it has created")

    def _require_namespace_location(self) -> None:
        """Reject a new table without a location in a SQLite file, which has no warehouse in which to choose one."""
        catalog, namespace = self._connected(), self._address.identifier[:-1]
        with library_errors(f"read the namespace of {self._address}"):
            if catalog.namespace_exists(namespace) and catalog.load_namespace_properties(namespace).get("location"):
                return
        raise InvalidOptionError(
            f"the catalog {self._address.catalog} has no warehouse, so it cannot choose a location for {self._address}",
            hint="Give a directory or s3://BUCKET/PREFIX as the target, or name a catalog of ~/.pyiceberg.yaml.",
        )

    def _require_unused(self, location: Location) -> None:
        """Reject a location with a table that this catalog does not know, because each would hide the other's rows."""
        if location.child("data").list_files():
            raise TargetError(
                f"target {location} holds files of a table that is not in the catalog "
                f"{self._address.catalog_file or without_secrets(self._address.catalog or '')}",
                hint="Use the catalog of the earlier runs, register the table in this one, or export elsewhere.",
            )
        require_empty(location, kind="an Iceberg table", allowed={"data", "metadata"})

    def begin(self) -> Transaction:
        return _Transaction(self.table)

    def send(self, transaction: Transaction) -> bool:
        """Send a transaction once, and return False if the catalog reports a conflict. See `sent_snapshots`.

        `commit_transaction` is avoided. After a conflict it adds the files again, whatever the other writer added. It
        also deletes the manifests of a commit that is reported as a conflict, although that commit may have succeeded.
        """
        table, updates = self.table, transaction._updates  # noqa: SLF001  no public call commits only once
        if not updates:
            return True
        requirements = (*transaction._requirements, AssertTableUUID(uuid=table.metadata.table_uuid))  # noqa: SLF001
        try:
            table._do_commit(updates, requirements)  # noqa: SLF001
        except ForbiddenError, UnauthorizedError:
            raise
        except Exception as error:  # noqa: BLE001  the reloaded table decides the outcome
            reason = f"{type(error).__name__}: {first_line(error)}"
            try:
                self.load()
            except ExactlogError:
                raise unknown_outcome(self._address, reason) from safe_cause(error)
            if not has_any(self.table, snapshots_of(transaction)):
                if isinstance(error, CommitFailedException):
                    return False
                raise unknown_outcome(self._address, reason) from safe_cause(error)
        self.publish()
        return True

    def publish(self) -> None:
        """Let readers open the current version by the table's directory, unless the catalog chose that.

        The hint cannot be replaced conditionally, so a slow run may overwrite that of a later commit. Each write is
        therefore followed by a read of the catalog, and the last writer leaves the newest version.
        """
        table = self.table
        while self._address.location is not None and write_version_hint(self.location(), table):
            with library_errors(f"load the table {self._address}"):
                table = self._connected().load_table(self._address.identifier)


class _Transaction(Transaction):
    """Keeps the updated metadata, which pyiceberg would copy with all its snapshots at each of many accesses."""

    def __init__(self, table: Table) -> None:
        super().__init__(table)
        self._metadata = {0: table.metadata}  # By the number of updates.

    @property
    def table_metadata(self) -> TableMetadata:
        count = len(self._updates)
        if count not in self._metadata:
            self._metadata[count] = super().table_metadata
        return self._metadata[count]


def _is_same_place(one: Location, other: Location) -> bool:
    if one.is_local and other.is_local:
        return Path(one.path).resolve() == Path(other.path).resolve()
    return one.url == other.url
