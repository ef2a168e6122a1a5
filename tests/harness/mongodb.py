"""A real MongoDB server. `TESTED_MONGODB` can name the folder of `mongod`."""

import subprocess

import pymongo

from harness.databases import new_folder
from harness.processes import at_scope_exit, free_port, is_listening, spawn
from harness.programs import program_folder
from harness.waiting import TIMEOUT, until


class MongoDb:
    """The only member of a replica set, unless `joins` is another. It checks passwords,
    but also admits clients without one.
    """

    def __init__(self, *settings, joins=None):
        self.programs, self.folder, self.port = (
            program_folder("TESTED_MONGODB", "mongod", "mongodb"),
            new_folder(),
            free_port(),
        )
        self.settings, self.address = settings, f"127.0.0.1:{self.port}"
        self.launch()
        at_scope_exit(self.kill)
        if joins:
            config = joins.client.admin.command("replSetGetConfig")["config"]
            members = [
                *config["members"],
                {"_id": len(config["members"]), "host": self.address},
            ]
            joins.client.admin.command(
                "replSetReconfig",
                config | {"version": config["version"] + 1, "members": members},
            )
        else:
            self.client.admin.command(
                "replSetInitiate",
                {"_id": "rs0", "members": [{"_id": 0, "host": self.address}]},
            )
        self.wait("secondary" if joins else "isWritablePrimary")

    def launch(self):
        options = [
            "--replSet=rs0",
            "--bind_ip=127.0.0.1",
            f"--port={self.port}",
            f"--dbpath={self.folder}",
            "--nounixsocket",
            "--wiredTigerCacheSizeGB=0.5",
        ]
        self.process = spawn(
            [self.programs / "mongod", *options, *self.settings],
            stdout=subprocess.DEVNULL,
        )
        # After a kill it first applies its oplog.
        until(lambda: is_listening(self.port), True, 5 * TIMEOUT)
        self.client = pymongo.MongoClient(self.address, directConnection=True)

    def wait(self, role):
        until(lambda: self.client.admin.command("hello").get(role), True)
        # A client that met the server before its election takes it for one without sessions.
        self.client.close()
        self.client = pymongo.MongoClient(
            self.address, directConnection=True, uuidRepresentation="standard"
        )
        self.shop = self.client.shop

    def start(self):
        self.launch()
        self.wait("isWritablePrimary")

    def kill(self):
        self.process.kill()
        self.process.wait()

    stop = kill

    def source(self, more="", parameters=""):
        return f"CREATE SOURCE shop WITH (connector = 'mongodb-cdc', mongodb.url = 'mongodb://{self.address}/shop{parameters}'{more})"
