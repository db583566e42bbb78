"""Interrupts plain writes at fixed steps of the broker, and prints what each case has committed, as JSON."""

import json
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Consumer, TopicPartition

from exactlog.pipeline import explain, session
from exactlog.testing import Broker, faults
from tests.support.waiting import wait_until
from tests.support.written_topics import committed_values

SENDING, COMMITTING = "txn.add.after_data", "txn.end.before_prepare"
results = {}


def write(topic):
    spark.sql("SELECT 'row' AS value").write.mode("append").save(format="exactlog", bootstrap=address, topic=topic)


def count(topic):
    """Count the committed rows, after the topic's transactions have ended."""
    wait_until(lambda: not is_open(topic))
    return len(committed_values(address, topic))


def is_open(topic):
    ends = set()
    for level in ("read_uncommitted", "read_committed"):
        consumer = Consumer(broker.client_config() | {"group.id": "ends", "isolation.level": level})
        ends.add(consumer.get_watermark_offsets(TopicPartition(topic, 0), 60)[1])
        consumer.close()
    return len(ends) > 1


def ctrl_c_until(event):
    """Return a fault action that interrupts the main thread, and holds the broker until the event."""

    def act():
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        event.wait()

    return act


def handle_ctrl_c(*, raises):
    handled = threading.Event()

    def handle(*_):
        handled.set()
        if raises:
            raise KeyboardInterrupt

    signal.signal(signal.SIGINT, handle)
    return handled, handle


with Broker() as broker:
    address, spark = broker.bootstrap_servers, session("local[1]")

    caught = threading.Event()
    with faults.armed(SENDING, ctrl_c_until(caught)):
        try:
            writer = spark.sql("SELECT 'row' AS value").write.format("exactlog").mode("append")
            writer.save(bootstrap=address, topic="sending")
        except KeyboardInterrupt as error:
            results["sending notes"] = getattr(error, "__notes__", [])
        finally:
            caught.set()
    results["sending"] = count("sending")
    write("sending")
    results["repeated"] = count("sending")

    with faults.armed(COMMITTING, ctrl_c_until(handle_ctrl_c(raises=True)[0])):
        try:
            write("committing")
        except KeyboardInterrupt as error:
            results["committing"] = [len(committed_values(address, "committing")), *error.__notes__]

    handled, handler = handle_ctrl_c(raises=False)
    with faults.armed(SENDING, ctrl_c_until(handled)):
        write("graceful")
    results["graceful"] = [count("graceful"), signal.getsignal(signal.SIGINT) is handler]

    handled, _ = handle_ctrl_c(raises=True)
    with faults.armed(SENDING, ctrl_c_until(handled)), ThreadPoolExecutor(1) as pool:
        try:
            pool.submit(write, "thread").result()
        except KeyboardInterrupt:
            pool.shutdown()
            results["thread"] = count("thread")

    spark.sparkContext.setJobGroup("nightly", "a write")
    with faults.armed(SENDING, lambda: spark.sparkContext.cancelJobGroup("other")):
        write("other-group")
    results["other group"] = count("other-group")
    with faults.armed(SENDING, lambda: spark.sparkContext.cancelJobGroup("nightly")):
        try:
            write("cancelled")
        except Exception as error:  # noqa: BLE001  Spark chooses the type
            results["cancelled"] = [count("cancelled"), explain(error).code]
    spark.stop()

print(json.dumps(results))
