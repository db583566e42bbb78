CREATE SCHEMA exactlog;
CREATE TABLE exactlog.journal (
    topic text NOT NULL COLLATE pg_catalog."C",
    id text NOT NULL COLLATE pg_catalog."C",
    seq_nr bigint NOT NULL,
    "timestamp" bigint NOT NULL,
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
    headers text
);
CREATE TABLE exactlog.metajournal (
    topic text NOT NULL COLLATE pg_catalog."C",
    id text NOT NULL COLLATE pg_catalog."C",
    partition integer NOT NULL,
    "offset" bigint NOT NULL,
    segment_size integer NOT NULL,
    seq_nr bigint NOT NULL,
    delete_to bigint,
    created bigint NOT NULL,
    updated bigint NOT NULL,
    expire_after bigint,
    expire_on text COLLATE pg_catalog."C",
    record_id uuid,
    origin text,
    is_reset smallint NOT NULL,
    long_id text
)
WITH (fillfactor='70');
CREATE TABLE exactlog.pointer2 (
    topic text NOT NULL COLLATE pg_catalog."C",
    partition integer NOT NULL,
    "offset" bigint NOT NULL,
    created bigint NOT NULL,
    updated bigint NOT NULL
);
CREATE TABLE exactlog.setting (
    key text NOT NULL COLLATE pg_catalog."C",
    value text NOT NULL
);
CREATE TABLE exactlog.snapshot (
    topic text NOT NULL COLLATE pg_catalog."C",
    id text NOT NULL COLLATE pg_catalog."C",
    record_id uuid NOT NULL,
    seq_nr bigint NOT NULL,
    partition integer NOT NULL,
    "offset" bigint NOT NULL,
    "timestamp" bigint NOT NULL,
    payload_type text,
    payload_txt text,
    payload_bin bytea,
    metadata text
);
INSERT INTO exactlog.journal (topic, id, seq_nr, "timestamp", segment, partition, "offset", origin, version, meta_record_id, event_id, tags, metadata, payload_type, payload_txt, payload_bin, headers) VALUES ('orders', 'order-7', 2, 1576059010000, 0, 0, 0, 'writer', '1.0', '4410bf18-4404-5d04-b50d-11679f28953a', 'b', '["red"]', '{"header":{},"payload":{"expireAfter":"1 millisecond"}}', 'text', 'ü ￿0 ￿￿', NULL, '{"trace":"1"}');
INSERT INTO exactlog.journal (topic, id, seq_nr, "timestamp", segment, partition, "offset", origin, version, meta_record_id, event_id, tags, metadata, payload_type, payload_txt, payload_bin, headers) VALUES ('orders', 'order-7', 3, 1576059010000, 0, 0, 0, 'writer', '1.0', '4410bf18-4404-5d04-b50d-11679f28953a', 'c', NULL, '{"header":{},"payload":{"expireAfter":"1 millisecond"}}', 'binary', NULL, '\x00ff', '{"trace":"1"}');
INSERT INTO exactlog.journal (topic, id, seq_nr, "timestamp", segment, partition, "offset", origin, version, meta_record_id, event_id, tags, metadata, payload_type, payload_txt, payload_bin, headers) VALUES ('orders', 'long￿0xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx6c754a233aa9a7c325d9927a5d72b841dc7ce7f93e160502339dd3cf2c3e1599', 1, 1576059010000, 0, 0, 2, 'writer', '1.0', 'd34d3619-40b5-5904-8f28-3eaa366b1bc3', NULL, NULL, '{"header":{},"payload":{}}', 'json', '{"placed":3}', NULL, NULL);
INSERT INTO exactlog.journal (topic, id, seq_nr, "timestamp", segment, partition, "offset", origin, version, meta_record_id, event_id, tags, metadata, payload_type, payload_txt, payload_bin, headers) VALUES ('orders', 'long￿0xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx6c754a233aa9a7c325d9927a5d72b841dc7ce7f93e160502339dd3cf2c3e1599', 2, 1576059010000, 0, 0, 2, 'writer', '1.0', 'd34d3619-40b5-5904-8f28-3eaa366b1bc3', NULL, '["red"]', '{"header":{},"payload":{}}', 'text', 'ü ￿0 ￿￿', NULL, NULL);
INSERT INTO exactlog.metajournal (topic, id, partition, "offset", segment_size, seq_nr, delete_to, created, updated, expire_after, expire_on, record_id, origin, is_reset, long_id) VALUES ('orders', 'order-7', 0, 1, 10000, 3, 1, 1576059010500, 1576059010500, 1000000, '2019-12-11', '4410bf18-4404-5d04-b50d-11679f28953a', 'deleter', 0, NULL);
INSERT INTO exactlog.metajournal (topic, id, partition, "offset", segment_size, seq_nr, delete_to, created, updated, expire_after, expire_on, record_id, origin, is_reset, long_id) VALUES ('orders', 'long￿0xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx6c754a233aa9a7c325d9927a5d72b841dc7ce7f93e160502339dd3cf2c3e1599', 0, 2, 10000, 2, NULL, 1576059010500, 1576059010500, NULL, NULL, 'd34d3619-40b5-5904-8f28-3eaa366b1bc3', 'writer', 0, 'long￿0xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx');
INSERT INTO exactlog.pointer2 (topic, partition, "offset", created, updated) VALUES ('orders', 0, 2, 1576059010000, 1576059010000);
INSERT INTO exactlog.setting (key, value) VALUES ('exactlog-schema-version', '1');
INSERT INTO exactlog.snapshot (topic, id, record_id, seq_nr, partition, "offset", "timestamp", payload_type, payload_txt, payload_bin, metadata) VALUES ('orders', 'order-7', '4410bf18-4404-5d04-b50d-11679f28953a', 2, 0, 1, 1576059010000, 'json', '{"sum":3}', NULL, NULL);
ALTER TABLE ONLY exactlog.journal
    ADD CONSTRAINT journal_pkey PRIMARY KEY (topic, id, seq_nr, "timestamp");
ALTER TABLE ONLY exactlog.metajournal
    ADD CONSTRAINT metajournal_pkey PRIMARY KEY (topic, id);
ALTER TABLE ONLY exactlog.pointer2
    ADD CONSTRAINT pointer2_pkey PRIMARY KEY (topic, partition);
ALTER TABLE ONLY exactlog.setting
    ADD CONSTRAINT setting_pkey PRIMARY KEY (key);
ALTER TABLE ONLY exactlog.snapshot
    ADD CONSTRAINT snapshot_pkey PRIMARY KEY (topic, id, record_id, seq_nr);
CREATE INDEX journal_tagged ON exactlog.journal USING btree (topic, id, seq_nr, "timestamp") WHERE (tags IS NOT NULL);
CREATE INDEX metajournal_expire_on ON exactlog.metajournal USING btree (topic, expire_on, id) WHERE (expire_on IS NOT NULL);
