"""The script for `spark-submit`. It runs a job of `exactlog pipeline` on the cluster that `spark-submit` names.

    spark-submit --master spark://HOST:7077 --py-files WHEEL spark_submit.py export --path ...

Its arguments, output and exit codes are those of `exactlog pipeline`. Pass `--master` to `spark-submit`.
"""

import sys

from exactlog.cli.main import main

if __name__ == "__main__":
    sys.exit(main(["pipeline", *sys.argv[1:]]))
