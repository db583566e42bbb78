"""A Spark pipeline on the flights that left New York City in 2013.

    CSV files -> topic flights -> a clean Delta table
                               -> topic delays -> a chart

    python -m examples.flights_pipeline DIR                      download the flights, and start a broker in DIR
    python -m examples.flights_pipeline DIR ADDRESS FILES LAKE   use your broker; FILES and LAKE may be s3:// URLs

Kill it at any moment and run it again: each step resumes, and no flight counts twice. On a cluster, start it with
spark-submit. Only the driver needs DIR.
"""
# ruff: noqa: INP001, T201  a standalone script that prints

import sys
from pathlib import Path

from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as sf

from exactlog.pipeline import exactly_once_sink, export_delta, load_files, read_arrow, session
from exactlog.testing import Broker

FLIGHT = "year INT, month INT, day INT, carrier STRING, tailnum STRING, origin STRING, dest STRING, dep_delay INT"
DELAYS = "carrier STRING, flights BIGINT, minutes BIGINT"
AIRPORTS = [("EWR", "Newark"), ("JFK", "Kennedy"), ("LGA", "LaGuardia")]


def load(spark: SparkSession, address: str, files: str) -> None:
    report = load_files(
        spark, [files], bootstrap=address, topic="flights", key_field="tailnum", infer_types=True, nulls=["NA"]
    )
    print(f"loaded {report.records:,} flights")


def clean(flights: DataFrame) -> DataFrame:
    """Drop the cancelled flights, name the airports, and replace the tail numbers by their hashes."""
    airports = flights.sparkSession.createDataFrame(AIRPORTS, "origin STRING, airport STRING")
    departed = flights.where("dep_delay IS NOT NULL").join(sf.broadcast(airports), "origin", "left")
    return departed.selectExpr(
        "make_date(year, month, day) AS day",
        "carrier",
        "airport",
        "dest",
        "dep_delay",
        "sha2(tailnum, 256) AS aircraft",
    )


def export(spark: SparkSession, address: str, lake: str) -> None:
    report = export_delta(
        spark, bootstrap=address, topics=["flights"], target=lake, schema=FLIGHT, flatten=True, transform=clean
    )
    print(f"exported {report.rows:,} clean flights")


def aggregate(spark: SparkSession, address: str, checkpoint: Path) -> None:
    """Publish each micro-batch's sums. Running totals would need a checkpoint that the workers can reach too."""
    sink = exactly_once_sink(bootstrap=address, topic="delays", txn_app_id="delays", key_column="carrier")

    def publish(flights: DataFrame, batch_id: int) -> None:
        by_carrier = flights.groupBy("carrier")
        sink(by_carrier.agg(sf.count("*").alias("flights"), sf.sum("dep_delay").alias("minutes")), batch_id)

    source = spark.readStream.format("exactlog").options(bootstrap=address, topics="flights", valueSchema=FLIGHT)
    query = source.load().where("dep_delay IS NOT NULL").writeStream.foreachBatch(publish)
    query.trigger(availableNow=True).start(checkpointLocation=str(checkpoint)).awaitTermination()


def chart(address: str) -> None:
    """Print the mean delay of each carrier. This step needs no Spark."""
    delays = read_arrow(bootstrap=address, topics=["delays"], schema=DELAYS, flatten=True).read_pandas()
    totals = delays.groupby("carrier")[["flights", "minutes"]].sum()
    for carrier, mean in (totals.minutes / totals.flights).sort_values(ascending=False).items():
        print(f"{carrier} {totals.flights[carrier]:6} flights {mean:5.1f} min late {'#' * round(mean)}")


def run(folder: Path, address: str, files: str, lake: str) -> None:
    spark = session()
    load(spark, address, files)
    export(spark, address, lake)
    aggregate(spark, address, folder / "checkpoint")
    chart(address)


def run_alone(folder: Path) -> None:
    from demo.flight_table import fetch_archive, write_csv_files  # noqa: PLC0415  only a clone has it

    write_csv_files(fetch_archive(Path(".cache/nycflights13")), folder / "files")
    with Broker(folder / "data", config={"num.partitions": 4}) as broker:
        run(folder, broker.bootstrap_servers, str(folder / "files"), str(folder / "lake"))


if __name__ == "__main__":
    match sys.argv[1:]:
        case [folder]:
            run_alone(Path(folder))
        case [folder, address, files, lake]:
            run(Path(folder), address, files, lake)
        case _:
            sys.exit(__doc__)
