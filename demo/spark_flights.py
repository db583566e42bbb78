"""Send the flights to a broker and run only the Spark step of `demo.flights`.

Run by `make demo-spark`. It ends with a `DEMO OK {json}` line, or with an error and a non-zero exit code.
"""

import argparse
import sys
from typing import Any

from demo.exchange import Sender
from demo.flights import middle_version, numbers_of_spark, serve
from demo.preparation import load_flights, temporary_folder
from demo.served_broker import ServedBroker
from demo.spark_stage import run_spark, spark_unavailable_reason
from demo.story import DemoFailedError, Story, run_to_end


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    return run_to_end(run, target="demo-spark")


def run(story: Story) -> dict[str, Any]:
    """Run the demo and return its results.

    Raises:
        DemoFailedError: a check failed, or Spark cannot run here.
    """
    missing = spark_unavailable_reason()
    if missing is not None:
        raise DemoFailedError(missing)
    story.title("exactlog: real flights as an Apache Spark table.")
    flights = load_flights(story)
    with (
        temporary_folder(story) as folder,
        ServedBroker(folder / "data", log=folder / "broker.log") as broker,
    ):
        serve(story, broker)
        sender = Sender(broker, story=story, total=len(flights))
        sender.send(flights)
        sender.finish()
        story.step("Stream the log with Spark, write back exactly once, and export to Delta Lake")
        as_of = middle_version(folder / "data")
        spark = run_spark(story, broker, folder / "data", flights, folder=folder, as_of=as_of)
    return {"records": len(flights), **numbers_of_spark(spark)}


if __name__ == "__main__":
    sys.exit(main())
