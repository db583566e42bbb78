"""The tables of a PostgreSQL store, and the encodings of its columns. See docs/formats/postgres_format.md."""

import hashlib
import re
from typing import Final

from exactlog.sql.table_names import STORE_TABLES

SCHEMA_VERSION_KEY: Final = "exactlog-schema-version"
SCHEMA_VERSION: Final = 1
TABLES: Final = STORE_TABLES

CREATE_STATEMENTS: Final = (
    'CREATE TABLE {schema}.setting (key text COLLATE "C" PRIMARY KEY, value text NOT NULL)',
    """
    CREATE TABLE {schema}.metajournal (
      topic text COLLATE "C" NOT NULL,
      id text COLLATE "C" NOT NULL,
      partition integer NOT NULL,
      "offset" bigint NOT NULL,
      segment_size integer NOT NULL,
      seq_nr bigint NOT NULL,
      delete_to bigint,
      created bigint NOT NULL,
      updated bigint NOT NULL,
      expire_after bigint,
      expire_on text COLLATE "C",
      record_id uuid,
      origin text,
      is_reset smallint NOT NULL,
      long_id text,
      PRIMARY KEY (topic, id)
    ) WITH (fillfactor = 70)
    """,
    "CREATE INDEX metajournal_expire_on ON {schema}.metajournal (topic, expire_on, id) WHERE expire_on IS NOT NULL",
    """
    CREATE TABLE {schema}.journal (
      topic text COLLATE "C" NOT NULL,
      id text COLLATE "C" NOT NULL,
      seq_nr bigint NOT NULL,
      timestamp bigint NOT NULL,
      segment bigint NOT NULL,
      partition integer NOT NULL,
      "offset" bigint NOT NULL,
      origin text,
      version text,
      meta_record_id uuid,
      event_id text,
      tags text,
      metadata text,
      payload_type text,
      payload_txt text,
      payload_bin bytea,
      headers text,
      PRIMARY KEY (topic, id, seq_nr, timestamp)
    )
    """,
    "CREATE INDEX journal_tagged ON {schema}.journal (topic, id, seq_nr, timestamp) WHERE tags IS NOT NULL",
    """
    CREATE TABLE {schema}.pointer2 (
      topic text COLLATE "C" NOT NULL,
      partition integer NOT NULL,
      "offset" bigint NOT NULL,
      created bigint NOT NULL,
      updated bigint NOT NULL,
      PRIMARY KEY (topic, partition)
    )
    """,
    """
    CREATE TABLE {schema}.snapshot (
      topic text COLLATE "C" NOT NULL,
      id text COLLATE "C" NOT NULL,
      record_id uuid NOT NULL,
      seq_nr bigint NOT NULL,
      partition integer NOT NULL,
      "offset" bigint NOT NULL,
      timestamp bigint NOT NULL,
      payload_type text,
      payload_txt text,
      payload_bin bytea,
      metadata text,
      PRIMARY KEY (topic, id, record_id, seq_nr)
    )
    """,
)

CONTENT_COLUMNS: Final = {
    "journal": ("event_id", "tags", "metadata", "payload_txt", "payload_bin", "headers"),
    "snapshot": ("metadata", "payload_txt", "payload_bin"),
}
"""These columns have no planner statistics, because the samples in `pg_stats` would outlive an erasure."""

ID_CHARACTERS_MAX: Final = 500
"""At up to 4 bytes each, these fit into an index entry of 2,704 bytes together with a topic name."""

_ESCAPE: Final = "\uffff"
_ESCAPED: Final = re.compile("\uffff([0\uffff])")


def stored_id(key_id: str) -> str:
    """Return the column `id`. A shortened id is longer than any id that is stored whole, so the two cannot collide."""
    if len(key_id) <= ID_CHARACTERS_MAX:
        return key_id
    return key_id[:ID_CHARACTERS_MAX] + hashlib.sha256(key_id.encode()).hexdigest()


def escape_text(text: str) -> str:
    """Encode a text without NUL, which PostgreSQL cannot store. The escape is the noncharacter U+FFFF."""
    return text.replace(_ESCAPE, _ESCAPE * 2).replace("\0", f"{_ESCAPE}0")


def unescape_text(text: str) -> str:
    """Reverse `escape_text`."""
    return _ESCAPED.sub(lambda found: "\0" if found[1] == "0" else _ESCAPE, text) if _ESCAPE in text else text


def lock_key(schema: str, name: str) -> int:
    """Return the number of the advisory lock with a name."""
    return int.from_bytes(hashlib.sha256(f"exactlog:{schema}:{name}".encode()).digest()[:8], "big", signed=True)
