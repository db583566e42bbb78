"""Reads, streams, writes and exports in a session of its own. It imports nothing from the tests.

Usage: `portable_program.py BOOTSTRAP FOLDER [CONNECT_PORT]`. With a port, the steps run through Spark Connect.
"""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from pyspark.sql import SparkSession

from exactlog.pipeline import exactly_once_sink, explain, export_delta, register, session, write_exactly_once


def run_steps(spark, bootstrap, folder):
    where = {"bootstrap": bootstrap}
    source = where | {"topics": "orders", "valueSchema": "infer"}

    def stream(**options):
        return spark.readStream.format("exactlog").options(**source, **options).load().select("id").writeStream

    def finish(writer, checkpoint):
        """Run a stream to its end, and return the code of its error, if any."""
        try:
            writer.trigger(availableNow=True).start(checkpointLocation=str(folder / checkpoint)).awaitTermination()
        except Exception as error:  # noqa: BLE001  the test checks the code
            sys.stderr.write(f"{checkpoint}: {error}\n")
            return explain(error).code
        return None

    rows = spark.read.format("exactlog").options(**source).load().select("id")
    results = {"version": spark.version, "read": sorted(row.id for row in rows.collect())}
    batch = where | {"topic": "written", "txn_app_id": "a", "txn_version": 0, "key_column": "id"}
    results["written"] = [write_exactly_once(rows, **batch) for _ in range(2)]
    sink = exactly_once_sink(**where, topic="streamed", txn_app_id="b", key_column="id")
    results["sink"] = [finish(stream().foreachBatch(sink), name) for name in ("first", "first", "lost checkpoint")]
    results["unidentified"] = run_beside_another_query(spark, bootstrap, folder, finish)
    results["threads"] = run_in_threads(spark, bootstrap, folder, finish)
    plain = stream().format("exactlog").options(**where, topic="plain", txnAppId="c", valueFormat="json")
    results["plain"] = finish(plain, "plain")
    numbers = spark.range(0, 400, 1, 8).selectExpr("string(id) AS value", "'one' AS key")
    numbers.write.format("exactlog").mode("append").save(**where, topic="ordered")
    results["limit"] = finish(stream(maxOffsetsPerTrigger=9).format("noop"), "limit")
    results["exported"] = export_delta(spark, **where, topics=["orders"], target=folder / "lake", schema="infer").rows
    (folder / "results.json").write_text(json.dumps(results))


def run_beside_another_query(spark, bootstrap, folder, finish):
    """Replay a micro-batch, and then lose the checkpoint, while Spark Connect cannot say which query is calling."""
    files = folder / "files"
    files.mkdir()
    (files / "a.txt").write_text("a\n")
    lines = spark.readStream.text(str(files))
    other = lines.writeStream.format("noop").trigger(processingTime="1 hour").start()
    arguments = {"bootstrap": bootstrap, "topic": "lines", "txn_app_id": "d"}

    def write(batch, number):
        write_exactly_once(batch, **arguments, txn_version=number)

    codes = [finish(lines.writeStream.foreachBatch(write), "lines")]
    for commit in (folder / "lines" / "commits").iterdir():
        commit.unlink()
    codes.append(finish(lines.writeStream.foreachBatch(exactly_once_sink(**arguments)), "lines"))
    (files / "b.txt").write_text("b\n")
    codes.append(finish(lines.writeStream.foreachBatch(write), "lost lines"))
    other.stop()
    return codes


def run_in_threads(spark, bootstrap, folder, finish):
    """Write two topics concurrently under one name, and then lose the checkpoint."""

    def write(batch, number):
        arguments = {"bootstrap": bootstrap, "txn_app_id": "e", "txn_version": number, "order_by": ["value"]}
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda topic: write_exactly_once(batch, topic=topic, **arguments), ["left", "right"]))

    lines = spark.readStream.text(str(folder / "files"))
    return [finish(lines.writeStream.foreachBatch(write), name) for name in ("threads", "lost threads")]


def main(bootstrap, folder, port=None):
    if port is None:
        with session("local[2]") as spark:
            run_steps(spark, bootstrap, Path(folder))
    elif port.startswith("sc://"):
        spark = SparkSession.builder.remote(port).getOrCreate()
        register(spark)
        run_steps(spark, bootstrap, Path(folder))
    else:
        server = {
            "spark.plugins": "org.apache.spark.sql.connect.SparkConnectPlugin",
            "spark.connect.grpc.binding.address": "127.0.0.1",
            "spark.connect.grpc.binding.port": port,
        }
        with session("local[2]", config=server):
            subprocess.run([sys.executable, __file__, bootstrap, folder, f"sc://127.0.0.1:{port}"], check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
