"""`explain` turns Spark's exceptions into one-line errors. The sample texts have the format of Spark 4.2."""

import traceback

import pytest
from pyspark.errors import AnalysisException, PythonException, StreamingQueryException

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DamageError, KafkaError, VersionExpiredError
from exactlog.pipeline.errors import (
    ConnectorMissingError,
    ExecutorLostError,
    PackageMissingError,
    SparkFailedError,
    SparkRefusedError,
    WorkerFailedError,
    explain,
    java_message,
    preserve_hints,
)

IN_A_WORKER = """An exception was thrown from the Python worker:
Traceback (most recent call last):
  File "job.py", line 33, in read
    raise error
exactlog.core.model.errors.VersionExpiredError: orders-0: so old a version cannot be read; the oldest is 7
hint: ask for version 7 or a later one"""

IN_A_STREAM = """[STREAM_FAILED] Query [id = 8a16fc01, runId = 98f2e79f] terminated with exception: \
[PYTHON_DATA_SOURCE_ERROR] Failed to plan Python data source initialize source: Traceback (most recent call last):
  File "job.py", line 22, in streamReader
    raise error
exactlog.core.model.errors.VersionExpiredError: orders-0: so old a version cannot be read; the oldest is 7
hint: ask for version 7 or a later one

During handling of the above exception, another exception occurred:

Traceback (most recent call last):
  File "python_streaming_source_runner.py", line 295, in main
UnboundLocalError: cannot access local variable 'reader' where it is not associated with a value
 SQLSTATE: 38000 SQLSTATE: XXKST
=== Streaming Query ===
Identifier: [id = 8a16fc01, runId = 98f2e79f]"""

LOST_TASK = """An error occurred while calling o292.collectToPython.
: org.apache.spark.SparkException: Job aborted due to stage failure: Task 1 in stage 6.0 failed 4 times, most recent \
failure: Lost task 1.3 in stage 6.0 (TID 11) (10.0.0.2 executor 1): {}
\tat org.apache.spark.api.python.BasePythonRunner$ReaderIterator.handle(PythonRunner.scala:665)
Driver stacktrace:
\tat org.apache.spark.scheduler.DAGScheduler.runJob(DAGScheduler.scala:1063)"""


UNRESOLVED = """[UNRESOLVED_COLUMN] A column with name `nosuch` cannot be resolved. Did you mean [`id`]? \
SQLSTATE: 42703; line 1 pos 7;
'Project ['nosuch]
+- Range (0, 3)"""


class JavaError(Exception):
    """Stands in for Py4JJavaError, whose `str` needs a JVM."""


@pytest.mark.parametrize("error", [PythonException(IN_A_WORKER), StreamingQueryException(IN_A_STREAM)])
def test_worker_error_keeps_its_class_and_hint(error):
    found = explain(error)

    assert type(found) is VersionExpiredError
    assert str(found) == "orders-0: so old a version cannot be read; the oldest is 7"
    assert (found.code, found.hint) == ("version-expired", "ask for version 7 or a later one")


@pytest.mark.parametrize(
    ("cause", "setting"),
    [
        ("java.lang.OutOfMemoryError: Java heap space", "spark.driver.memory"),
        ("org.apache.arrow.memory.OutOfMemoryException: Failure allocating buffer.", "spark.driver.memory"),
        ("org.apache.spark.memory.SparkOutOfMemoryError: [UNABLE_TO_ACQUIRE_MEMORY]", "spark.executor.memory"),
        ("ExecutorLostFailure (executor 1 exited) Reason: Command exited with code 52", "spark.executor.memory"),
        ("org.apache.spark.SparkException: Python worker exited unexpectedly", "spark.executor.memoryOverhead"),
    ],
)
def test_lack_of_memory_names_the_setting_to_raise(cause, setting):
    assert setting in explain(JavaError(LOST_TASK.format(cause))).hint


@pytest.mark.parametrize(
    "text",
    [
        "Job 0 cancelled because SparkContext was shut down",
        'Cannot invoke "cleanupQueryJobs(long)" because "org.apache.spark.SparkContext.dagScheduler()" is null',
        "An error occurred while calling o61.collectToPython",
    ],
)
def test_error_of_an_exiting_jvm_names_the_memory_setting(text):
    assert "spark.driver.memory" in explain(JavaError(text)).hint


def test_last_error_of_a_chain_is_returned():
    text = (
        IN_A_WORKER
        + "\n\nThe above exception was the direct cause of the following exception:\n"
        + ("exactlog.core.model.errors.DamageError: topic orders, partition 0: the bytes are not what was written")
    )

    found = explain(PythonException(text))
    assert type(found) is DamageError
    assert str(found) == "topic orders, partition 0: the bytes are not what was written"
    assert found.hint == ""


def test_unknown_error_class_is_named_in_the_message():
    error = PythonException("Traceback (most recent call last):\nexactlog.nowhere.StrangeError: what it says")

    assert str(explain(error)).endswith(": exactlog.nowhere.StrangeError: what it says")


def test_exactlog_error_is_returned_unchanged():
    error = DamageError("d", hint="h")

    assert explain(error) is error
    outer = RuntimeError("outer")
    outer.__cause__ = error
    assert explain(outer) is error


def test_hint_is_added_as_a_note_once():
    error = DamageError("what", hint="look here")
    with pytest.raises(DamageError), preserve_hints(), preserve_hints():
        raise error
    assert error.__notes__ == ["hint: look here"]

    plain = DamageError("what")
    with pytest.raises(DamageError), preserve_hints():
        raise plain
    assert not hasattr(plain, "__notes__")


def test_kafka_error_keeps_its_code_across_process_boundaries():
    error = KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER, "produce to orders-0: NOT_LEADER_OR_FOLLOWER", hint="again")
    for _ in range(2):
        text = "".join(traceback.format_exception(raised_by(error)))
        error = explain(PythonException(f"An exception was thrown from the Python worker:\n{text}"))

        assert type(error) is KafkaError
        assert error.error_code is error.kafka_error is ErrorCode.NOT_LEADER_OR_FOLLOWER
        assert (error.retryable, error.hint) == (True, "again")
        assert str(error) == "produce to orders-0: NOT_LEADER_OR_FOLLOWER"


def raised_by(error):
    with pytest.raises(type(error)) as raised, preserve_hints():
        raise error
    return raised.value


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("Traceback (most recent call last):\n  File x\nValueError: bad\n SQLSTATE: 38000", "ValueError: bad"),
        ("Traceback (most recent call last):\n  File x\nfoo.bar.SomeError: bad thing", "foo.bar.SomeError: bad thing"),
    ],
)
def test_python_error_in_a_worker_is_reduced_to_its_last_line(text, told):
    found = explain(PythonException(f"An exception was thrown from the Python worker:\n{text}"))

    assert type(found) is WorkerFailedError
    assert str(found).endswith(f": {told}")


def test_missing_module_error_suggests_py_files():
    text = "Traceback (most recent call last):\nModuleNotFoundError: No module named 'exactlog'"
    found = explain(PythonException(text))

    assert type(found) is PackageMissingError
    assert "module exactlog" in str(found)
    assert "--py-files" in found.hint


@pytest.mark.parametrize(
    ("why", "kind", "words"),
    [
        (
            "org.apache.spark.SparkException: Python worker exited unexpectedly (crashed). Consider setting 'x'.",
            ExecutorLostError,
            "worker",
        ),
        (
            "ExecutorLostFailure (executor 1 exited) Reason: Command exited with code 137",
            ExecutorLostError,
            ": Command exited with code 137",
        ),
        ("A shuffle map stage with indeterminate output was failed", ExecutorLostError, "that part again"),
        ("Task with indeterminate results from old attempt succeeded", ExecutorLostError, "that part again"),
        ("Rollback failed due to: Not able to kill running tasks", ExecutorLostError, "that part again"),
        ("org.apache.spark.SparkException: Python worker failed to connect back.", SparkFailedError, "ten seconds"),
        (
            "java.io.IOException: No space left on device",
            SparkFailedError,
            "4 times: No space left on device",
        ),
    ],
)
def test_repeated_task_failure_reports_its_last_reason(why, kind, words):
    found = explain(JavaError(LOST_TASK.format(why)))

    assert type(found) is kind
    assert words in str(found)
    assert "\n" not in str(found)
    assert "TID" not in str(found)


def test_lost_executor_is_retryable():
    assert explain(JavaError(LOST_TASK.format("ExecutorLostFailure (executor 1 exited) Reason: x"))).retryable


@pytest.mark.parametrize(
    ("text", "told"),
    [
        (UNRESOLVED, "A column with name `nosuch` cannot be resolved. Did you mean [`id`]?"),
        (
            (
                "\n[PARSE_SYNTAX_ERROR] Syntax error at or near 'selekt'. SQLSTATE: 42601 (line 1, pos 0)"
                "\n\n== SQL ==\nselekt 1"
            ),
            "Syntax error at or near 'selekt'.",
        ),
        ("[PATH_NOT_FOUND] Path does not exist: file:/nosuch. SQLSTATE: 42K03", "Path does not exist: file:/nosuch."),
    ],
)
def test_analysis_error_keeps_only_sparks_message(text, told):
    found = explain(AnalysisException(text))

    assert type(found) is SparkRefusedError
    assert str(found) == told


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        (
            "Failed to find data source: kafka. Please deploy the application as per the guide.",
            "org.apache.spark:spark-sql-kafka-0-10_2.13:4.",
        ),
        ("Failed to find the data source: delta. Make sure the name is correct.", "io.delta:delta-spark_4."),
        ("Failed to find the data source: hudi. Make sure the name is correct.", "spark.jars.packages"),
        (
            "[DATA_SOURCE_NOT_FOUND] Failed to find the data source: exactlog. Make sure the name is correct.",
            "register",
        ),
    ],
)
def test_unknown_format_error_says_how_to_load_it(text, hint):
    found = explain(AnalysisException(text))

    assert type(found) is ConnectorMissingError
    assert hint in found.hint


def test_unrecognized_error_keeps_its_class_name_and_first_line():
    found = explain(
        JavaError("An error occurred while calling o1.x.\n: java.lang.IllegalStateException: no\n\tat a.b.C")
    )

    assert type(found) is SparkFailedError
    assert str(found) == "JavaError: no"
    assert str(explain(KeyError())) == "KeyError"
    assert len(str(explain(JavaError("x" * 10_000)))) < 600


def test_java_message_extracts_the_error_from_jvm_output():
    said = (
        "WARNING: Using incubator modules: jdk.incubator.vector\nPicked up JAVA_TOOL_OPTIONS: -X\n"
        'Exception in thread "main" org.apache.spark.SparkException: Master must be yarn or start with spark\n'
        "\tat org.apache.spark.deploy.SparkSubmit.error(SparkSubmit.scala:1068)"
    )
    assert java_message(said) == "Master must be yarn or start with spark"
    assert (
        java_message("Error occurred during initialization of VM\nToo small maximum heap") == "Too small maximum heap"
    )
    assert java_message("java.lang.NullPointerException") == "NullPointerException"
    assert java_message("WARNING: nothing\n\n") == ""
