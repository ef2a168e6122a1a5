"""Mocks of Kinesis, STS and Glue, which check signatures with botocore, and the
emulator `kinesis-local`.
"""

import base64
import collections
import datetime
import hashlib
import json
import math
import os
import re
import subprocess
import threading
import time
import urllib.parse
import uuid

import boto3
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from environments import node_modules
from harness.brokers import as_bytes
from harness.bucket import element
from harness.databases import new_folder
from harness.mocks import Web
from harness.processes import at_scope_exit, free_port, is_listening, spawn
from harness.programs import require
from harness.waiting import until

REGION = "eu-west-1"


def keys(secret="'first'"):
    return f"aws.region = '{REGION}', aws.credentials.access_key_id = 'AKID', aws.credentials.secret_access_key = {secret}"


def exception(name, status=400):
    return status, {"__type": name, "message": "refused"}


class AwsService(Web):
    """Each operation is a method. `faults` has responses that come first, by operation.
    `password` is the secret key of `AKID`.
    """

    def __init__(self, sts=None):
        self.password, self.sts, self.faults, self.lock = (
            "first",
            sts,
            collections.defaultdict(list),
            threading.Lock(),
        )
        super().__init__(self.handle)

    def credentials(self, key):
        """With their expiry."""
        return (
            self.sts.issued[key]
            if self.sts
            else (Credentials(key, self.password), math.inf)
        )

    def handle(self, method, path, headers, body):
        key, names, signature = re.search(
            r"Credential=(\w+)/.*SignedHeaders=(\S+), ?Signature=(\w+)",
            headers["authorization"],
        ).groups()
        credentials, expiry = self.credentials(key)
        request = AWSRequest(
            method,
            self.url + path,
            {name: headers[name] for name in names.split(";")},
            body,
        )
        request.context["timestamp"] = headers["x-amz-date"]
        signer = SigV4Auth(credentials, type(self).__name__.lower(), REGION)
        if (
            signer.signature(
                signer.string_to_sign(request, signer.canonical_request(request)),
                request,
            )
            != signature
        ):
            return exception("InvalidSignatureException")
        if time.time() > expiry or headers["x-amz-security-token"] != credentials.token:
            return exception("ExpiredTokenException")
        arguments = (
            json.loads(body)
            if headers["x-amz-target"]
            else dict(urllib.parse.parse_qsl(body.decode()))
        )
        operation = (headers["x-amz-target"] or arguments["Action"]).rpartition(".")[2]
        with self.lock:
            if self.faults[operation]:
                return self.faults[operation].pop(0)
            return getattr(self, re.sub(r"\B([A-Z])", r"_\1", operation).lower())(
                arguments
            )


class Sts(AwsService):
    def __init__(self, lifetime):
        self.lifetime, self.issued = lifetime, {}
        super().__init__()
        self.options = f"{keys()}, aws.credentials.role.arn = 'arn:aws:iam::1:role/r', aws.credentials.role.external_id = 'outside', aws.sts.endpoint_url = '{self.url}'"

    def assume_role(self, request):
        if request.get("ExternalId") != "outside":
            return 403, element(
                "Error", Message="not authorized to perform: sts:AssumeRole"
            ).encode()
        new, expiry = (
            Credentials(
                f"ASIA{len(self.issued)}", uuid.uuid4().hex, f"a/b+{uuid.uuid4().hex}=="
            ),
            int(time.time()) + self.lifetime,
        )
        self.issued[new.access_key] = new, expiry
        end = datetime.datetime.fromtimestamp(expiry, datetime.UTC).isoformat()
        return 200, element(
            "Credentials",
            AccessKeyId=new.access_key,
            SecretAccessKey=new.secret_key,
            SessionToken=new.token,
            Expiration=end,
        ).encode()


class Glue(AwsService):
    def __init__(self):
        self.versions = {}
        super().__init__()
        self.options = f"aws.glue.schema_arn = 'arn:aws:glue:{REGION}:1:schema/r/s', aws.endpoint_url = '{self.url}', {keys()}"

    def register(self, schema):
        version = uuid.uuid4()
        self.versions[str(version)] = json.dumps(schema)
        return version.bytes

    def get_schema_version(self, request):
        version = request.get("SchemaVersionId") or next(reversed(self.versions), None)
        if version not in self.versions:
            return exception("EntityNotFoundException")
        return 200, {
            "SchemaVersionId": version,
            "DataFormat": "AVRO",
            "SchemaDefinition": self.versions[version],
        }


class KinesisEndpoint:
    def options(self, secret="'first'"):
        return f"connector = 'kinesis', stream = 'events', endpoint = '{self.url}', {keys(secret)}"

    def client(self):
        return boto3.client(
            "kinesis",
            REGION,
            endpoint_url=self.url,
            aws_access_key_id="AKID",
            aws_secret_access_key=self.password,
        )


class Kinesis(AwsService, KinesisEndpoint):
    """The stream `events`. It lists one shard per page. Raising `generation` expires
    all iterators, and `refuses(record)` throttles one. In each shard, the first
    `horizon` records have expired.
    """

    def __init__(self, shards=2, sts=None):
        self.shards, self.open, self.parents, self.created, self.generation = (
            {},
            [],
            {},
            time.time(),
            0,
        )
        self.refuses, self.horizon, self.page = lambda _: False, 0, 10_000
        self.reads = 0
        self.summary = {
            "StreamCreationTimestamp": self.created,
            "RetentionPeriodHours": 24,
        }
        super().__init__(sts)
        self.reshard(shards)

    def reshard(self, count):
        """Closes the one or two open shards."""
        with self.lock:
            parents = dict(
                zip(["ParentShardId", "AdjacentParentShardId"], self.open, strict=False)
            )
            self.open = [
                f"shardId-{len(self.parents) + number:012}" for number in range(count)
            ]
            for at, shard in enumerate(self.open):
                hashes = {
                    "StartingHashKey": str((at << 128) // count),
                    "EndingHashKey": str((at + 1 << 128) // count - 1),
                }
                self.shards[shard] = []
                self.parents[shard] = parents | {"HashKeyRange": hashes}

    def append(self, record, age=0):
        digest = hashlib.md5(record.get("PartitionKey", "").encode()).digest()
        records = self.shards[self.open[int.from_bytes(digest) * len(self.open) >> 128]]
        number = {"SequenceNumber": str(10**55 + len(records))}
        records.append(
            json.dumps(
                record
                | number
                | {"ApproximateArrivalTimestamp": round(self.clock() - age, 3)}
            )
        )
        return number

    def publish(self, messages, key=None, age=0):
        for number, message in enumerate(messages):
            self.append(
                {
                    "PartitionKey": key or str(number),
                    "Data": base64.b64encode(as_bytes(message)).decode(),
                },
                age,
            )

    def read(self):
        records = (
            json.loads(record) for shard in self.shards.values() for record in shard
        )
        return [
            (record["PartitionKey"], base64.b64decode(record["Data"]))
            for record in records
        ]

    def describe_stream_summary(self, request):
        if request["StreamName"] != "events":
            return exception("ResourceNotFoundException")
        return 200, {"StreamDescriptionSummary": self.summary}

    def list_shards(self, request):
        if request.keys() >= {"NextToken", "StreamName"}:
            return exception("InvalidArgumentException")
        shard, *others = [
            shard for shard in self.shards if shard > request.get("NextToken", "")
        ]
        return 200, {
            "Shards": [{"ShardId": shard} | self.parents[shard]],
            "NextToken": shard if others else None,
        }

    def get_shard_iterator(self, request):
        if request["ShardId"] not in self.shards:
            return exception("ResourceNotFoundException")
        at = int(request.get("StartingSequenceNumber", 0)) % 10**55 + (
            request["ShardIteratorType"] == "AFTER_SEQUENCE_NUMBER"
        )
        if "Timestamp" in request:
            at = sum(
                json.loads(record)["ApproximateArrivalTimestamp"] < request["Timestamp"]
                for record in self.shards[request["ShardId"]]
            )
        return 200, {
            "ShardIterator": json.dumps([request["ShardId"], at, self.generation])
        }

    def get_records(self, request):
        shard, at, generation = json.loads(request["ShardIterator"])
        if generation != self.generation or shard not in self.shards:
            return exception("ExpiredIteratorException")
        at, self.reads = max(at, self.horizon), self.reads + 1
        records = self.shards[shard][at : at + self.page]
        has_more = at + len(records) < len(self.shards[shard])
        iterator = (
            json.dumps([shard, at + len(records), generation])
            if has_more or shard in self.open
            else None
        )
        return (
            200,
            f'{{"Records": [{",".join(records)}], "NextShardIterator": {json.dumps(iterator)}, "MillisBehindLatest": {1000 * has_more}}}'.encode(),
        )

    def put_records(self, request):
        if len(request["Records"]) > 500:
            return exception("ValidationException")
        throttled = {
            "ErrorCode": "ProvisionedThroughputExceededException",
            "ErrorMessage": "Rate exceeded",
        }
        return 200, {
            "Records": [
                throttled if self.refuses(record) else self.append(record)
                for record in request["Records"]
            ]
        }


# The emulator has no setting for its address, and would listen on all.
ON_LOOPBACK = """const { Server } = require("net"), listen = Server.prototype.listen;
Server.prototype.listen = function (port, ...rest) { return listen.call(this, port.port ?? port, "127.0.0.1", rest.find(one => typeof one == "function")); };"""


class KinesisLocal(KinesisEndpoint):
    password = "first"

    def __init__(self):
        package, port, folder = (
            node_modules("kinesis") / "kinesis-local",
            free_port(),
            new_folder(),
        )
        (folder / "loopback.js").write_text(ON_LOOPBACK)
        variables = {
            "KINESIS_MOCK_PLAIN_PORT": str(port),
            "KINESIS_MOCK_TLS_PORT": str(free_port()),
            "KINESIS_MOCK_CERT_PATH": str(package / "server.json"),
        }
        command = [require("node"), "-r", folder / "loopback.js", package / "main.js"]
        at_scope_exit(
            spawn(
                command,
                cwd=folder,
                env=os.environ | variables,
                stdout=subprocess.DEVNULL,
            ).kill
        )
        until(lambda: is_listening(port), True)
        self.url = f"http://127.0.0.1:{port}"
        self.change("create_stream", ShardCount=1)

    def change(self, operation, **arguments):
        getattr(self.client(), operation)(StreamName="events", **arguments)
        self.client().get_waiter("stream_exists").wait(
            StreamName="events", WaiterConfig={"Delay": 1}
        )
