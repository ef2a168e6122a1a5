"""Runs a statement for each line of JSON, and prints its rows or its error."""

import json
import sys

from py4j.protocol import Py4JError
from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

SETTINGS = {
    "spark.driver.extraClassPath": sys.argv[1],
    "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1",
    "spark.sql.extensions": "org.apache.iceberg.spark.extensions.IcebergSparkSessionExtensions",
    "spark.sql.catalog.lake": "org.apache.iceberg.spark.SparkCatalog",
    "spark.sql.catalog.lake.type": "hadoop",
    "spark.sql.catalog.lake.warehouse": sys.argv[2],
    "spark.sql.catalog.lake.cache-enabled": "false",
    "spark.sql.defaultCatalog": "lake",
    "spark.sql.session.timeZone": "UTC",
    "spark.sql.shuffle.partitions": "2",
    "spark.ui.enabled": "false",
    "spark.ui.showConsoleProgress": "false",
}
spark = SparkSession.builder.master("local[2]").config(map=SETTINGS).getOrCreate()
for line in sys.stdin:
    try:
        answer = spark.sql(json.loads(line)).collect()
    except (Py4JError, PySparkException) as error:
        answer = str(error)[:1500]
    print(json.dumps(answer, default=str), flush=True)
