"""The Spark application that all seeds share. It has two executor processes with one core each."""

import os
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pyspark
import pytest
from pyspark.sql.conf import RuntimeConfig

from exactlog.pipeline import session
from tests.peers.java_options import QUICK_START
from tests.peers.spark_cluster import spark_home
from tests.simulation.running import ROOT
from tests.simulation.sizes import draw
from tests.simulation.spark import daemon
from tests.simulation.spark.worker_sizes import SEED_VARIABLE, announce_seed
from tests.support.waiting import wait_until

HANG_S = 600
TASKS = 4
"""The tasks of a writing stage. They outnumber the cores, so some start only after others have finished."""
_EXECUTORS = 2
_SPILL_ROWS = "spark.shuffle.spill.numElementsForceSpillThreshold"
_JAVA_OPTIONS = " ".join([*QUICK_START, "-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote"])

_FOR_FAULTS = {
    "spark.python.daemon.module": daemon.__name__,
    "spark.default.parallelism": str(TASKS),
    "spark.buffer.size": "1024",  # Python then gets the first rows of a small task before its source fails.
    "spark.deploy.maxExecutorRetries": "-1",
    "spark.shuffle.readHostLocalDisk": "false",  # On a real cluster, a lost executor's disk is on another machine.
}
_FOR_SPEED = {
    "spark.driver.extraJavaOptions": _JAVA_OPTIONS,
    "spark.executor.extraJavaOptions": _JAVA_OPTIONS,
    "spark.shuffle.io.maxRetries": "0",
    "spark.locality.wait": "0",
    "spark.sql.codegen.wholeStage": "false",
    "spark.sql.artifact.isolation.enabled": "false",  # Each streaming query would start its own Python daemons.
}


@contextmanager
def two_executors(config):
    """Yield a session with two executor processes, and the folder of their files."""
    with TemporaryDirectory(ignore_cleanup_errors=True) as folder, pytest.MonkeyPatch.context() as patch:
        # Spark's workers write below its home, so they get one that only links to the installed files.
        for name in ("bin", "jars", "python"):
            Path(folder, name).symlink_to(spark_home() / name)
        patch.setenv("SPARK_HOME", folder)
        patch.setenv("SPARK_SCALA_VERSION", "2.13")
        patch.setenv("SPARK_LOCAL_IP", "127.0.0.1")
        patch.setenv("PYSPARK_PYTHON", sys.executable)
        patch.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)
        settings = _FOR_SPEED | config | {"spark.local.dir": folder, "spark.master.rest.enabled": "false"}
        with session(f"local-cluster[{_EXECUTORS},1,1024]", config=settings) as spark:
            yield spark, Path(folder)


@contextmanager
def running_cluster(first_seed, *, compares_reruns):
    # An executor reads this setting only when it starts. Nearby seeds share it, so a replay usually gets the same one.
    spill_rows = draw(first_seed // 1000, _SPILL_ROWS, least=8, real=2**31 - 1)
    print(f"{_SPILL_ROWS}={spill_rows}", flush=True)
    with TemporaryDirectory() as seed_folder, pytest.MonkeyPatch.context() as patch:
        patch.setenv(SEED_VARIABLE, str(Path(seed_folder, "seed")))
        patch.setenv("PYTHONPATH", str(Path(__file__).with_name("startup")), prepend=os.pathsep)
        announce_seed(first_seed)
        with two_executors(_FOR_FAULTS | {_SPILL_ROWS: str(spill_rows)}) as (spark, folder):
            if not compares_reruns:
                _disable_comparison(spark, patch)
            yield Cluster(spark, folder, compares_reruns and not pyspark.__version__.startswith("4.0."))


def _disable_comparison(spark, patch):
    """Turn off Spark's comparison of reruns, and keep the jobs from turning it on again."""
    spark.conf.set(daemon.COMPARISON, "false")
    set_value = RuntimeConfig.set

    def set_other_value(config, key, value):
        if key != daemon.COMPARISON:
            set_value(config, key, value)

    patch.setattr(RuntimeConfig, "set", set_other_value)


class Cluster:
    def __init__(self, spark, folder, compares_reruns):
        self.spark = spark
        self.compares_reruns = compares_reruns
        self._folder = folder
        self._context = spark._jsc.sc()

    def wait_for_executors(self):
        """Wait until Spark has replaced a killed executor. Its list includes the driver."""
        tracker = self._context.statusTracker()
        wait_until(lambda: len(tracker.getExecutorInfos()) > _EXECUTORS, timeout_s=HANG_S)

    def block_folders(self):
        return list(self._folder.glob("spark-*/executor-*/blockmgr-*"))

    def remove_block(self, name):
        block = self.spark._jvm.org.apache.spark.storage.BlockId.apply(name)
        self._context.env().blockManager().master().removeBlock(block)

    def has_rerun(self, stage_ids):
        """Return whether Spark ran one of these stages again, because it had lost the output of a shuffle.

        A rerun is a later attempt of a stage. In an adaptive plan, it can also be a new stage for the same RDDs.
        """
        self._context.listenerBus().waitUntilEmpty(HANG_S * 1000)
        stages = [self._context.statusStore().lastStageAttempt(number) for number in stage_ids]
        computations = {stage.rddIds().head() for stage in stages}
        return len(computations) < len(stages) or any(stage.attemptId() for stage in stages)
