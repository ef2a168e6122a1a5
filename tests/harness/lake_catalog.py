"""An Iceberg REST catalog with faults. PyIceberg checks the requirements of commits and
applies them.
"""

import json
import threading
import urllib.parse

from pyiceberg.catalog.rest import CreateTableRequest, RestCatalog
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.table import CommitTableRequest
from pyiceberg.table.metadata import new_table_metadata
from pyiceberg.table.sorting import UNSORTED_SORT_ORDER
from pyiceberg.table.update import update_table_metadata

from harness.mocks import Web


def failure(status, message="refused"):
    return status, {"error": {"message": message, "type": "Failure", "code": status}}


class LakeCatalog(Web):
    """`guard` can answer any request. Each of `on_commit` takes the function that
    applies one commit, and gives the response.
    """

    def __init__(self, warehouse):
        self.warehouse, self.tables, self.namespaces = warehouse, {}, set()
        self.on_commit, self.guard, self.vend = [], lambda *_: None, dict
        self.lock = threading.Lock()
        super().__init__(self.handle)

    def options(self, table="t", namespace="db"):
        return {
            "catalog.uri": self.url,
            "database.name": namespace,
            "table.name": table,
        }

    def client(self):
        return RestCatalog("test", uri=self.url)

    def table(self, name="db.t"):
        return self.client().load_table(name)

    def handle(self, method, path, headers, body):
        if refusal := self.guard(method, path, headers, body):
            return refusal
        match (
            method,
            [
                urllib.parse.unquote(part)
                for part in path.partition("?")[0].split("/")[2:]
            ],
        ):
            case "GET", ["config"]:
                return 200, {"defaults": {}, "overrides": {"prefix": "arn%3Alake"}}
            case "POST", ["arn:lake", "namespaces"]:
                self.namespaces.add("\x1f".join(json.loads(body)["namespace"]))
                return 200, json.loads(body)
            case "GET", ["arn:lake", "namespaces", namespace] if (
                namespace in self.namespaces
            ):
                return 200, {}
            case "POST", ["arn:lake", "namespaces", namespace, "tables"] if (
                namespace in self.namespaces
            ):
                new = CreateTableRequest.model_validate(
                    {"location": None, "write-order": None} | json.loads(body)
                )
                location = new.location or f"{self.warehouse}/{new.name}"
                self.tables[namespace, new.name] = new_table_metadata(
                    new.table_schema,
                    new.partition_spec,
                    UNSORTED_SORT_ORDER,
                    location,
                    new.properties,
                )
                return self.load((namespace, new.name))
            case "GET", ["arn:lake", "namespaces", namespace, "tables", name] if (
                namespace,
                name,
            ) in self.tables:
                return self.load((namespace, name))
            case "POST", ["arn:lake", "namespaces", namespace, "tables", name] if (
                namespace,
                name,
            ) in self.tables:
                hook = (
                    self.on_commit.pop(0) if self.on_commit else lambda apply: apply()
                )
                return hook(
                    lambda: self.commit(
                        (namespace, name), CommitTableRequest.model_validate_json(body)
                    )
                )
        return failure(404)

    def load(self, key):
        return 200, {
            "metadata-location": self.tables[key].location,
            "metadata": json.loads(self.tables[key].model_dump_json()),
            "config": self.vend(),
        }

    def commit(self, key, request):
        with self.lock:
            try:
                for requirement in request.requirements:
                    requirement.validate(self.tables[key])
            except CommitFailedException as error:
                return failure(409, str(error))
            self.tables[key] = update_table_metadata(self.tables[key], request.updates)
            return self.load(key)
