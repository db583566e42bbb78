"""The limits of the schema registry. docs/reference/schema-registry.md lists them for users."""

from typing import Final

MIB: Final = 1024 * 1024

ID_MAX: Final = 2**31 - 1  # also the highest version
SUBJECT_LENGTH_MAX: Final = 1_000
SCHEMA_BYTES_MAX: Final = MIB
SCHEMA_DEPTH_MAX: Final = 200  # JSON objects and arrays; a nested Avro record takes three or four
REFERENCES_MAX: Final = 500  # direct and indirect ones together
SOURCE_BYTES_MAX: Final = 8 * MIB  # a schema with all that it refers to
REQUEST_BYTES_MAX: Final = 3 * MIB  # JSON escapes a schema's quotes; a forwarded request must stay below 4 MiB
VERSIONS_PER_SUBJECT_MAX: Final = 10_000
ENTRIES_MAX: Final = 100_000  # versions, levels and modes of all subjects
STORED_BYTES_MAX: Final = 256 * MIB  # the text of all versions, which is held in memory
CHECK_CPU_S_MAX: Final = 5  # to parse one schema, or to compare it with one version
MESSAGES_MAX: Final = 20  # reasons for one incompatibility
