"""Runs the pods of a rendered chart as local processes, in the working directory.

Each pod gets a loopback address in place of its DNS name, and directories in place of its volumes.
"""

import base64
import json
import os
import shutil
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

BINARY = sys.argv[1]
OBJECTS = json.loads(Path(sys.argv[2]).read_text())["items"]
SECRETS = {o["metadata"]["name"]: o["data"] for o in OBJECTS if o["kind"] == "Secret"}
CLIENT = {
    **os.environ,
    "PGPASSWORD": base64.b64decode(SECRETS["eddyline-auth"]["password"]).decode(),
}


class Pod:
    def __init__(self, owner, ordinal, address):
        self.name = f"{owner['metadata']['name']}-{ordinal}"
        self.host = f"{self.name}.{owner['spec']['serviceName']}.{owner['metadata']['namespace']}.svc"
        self.address = address
        self.spec = owner["spec"]["template"]["spec"]
        [self.container] = self.spec["containers"]
        self.root = Path(self.name).resolve()
        self.process = None

    def start(self, pods):
        # Claimed volumes are not in this list, so they survive a restart.
        for volume in self.spec["volumes"]:
            folder = self.root / volume["name"]
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir(parents=True)
            if "secret" in volume:
                for key, value in SECRETS[volume["secret"]["secretName"]].items():
                    (folder / key).write_bytes(base64.b64decode(value))
        local = {"$(POD_NAME)": self.name, "0.0.0.0": self.address}
        local |= {pod.host: pod.address for pod in pods}
        local |= {
            m["mountPath"]: str(self.root / m["name"])
            for m in self.container["volumeMounts"]
            if m["name"] != "spill"
        }
        env = {v["name"]: v["value"] for v in self.container["env"] if "value" in v}
        for old, new in local.items():
            env = {name: value.replace(old, new) for name, value in env.items()}
        with (self.root / "log").open("a") as log:
            self.process = subprocess.Popen(
                [BINARY, *self.container["args"]], env=env, stdout=log, stderr=log
            )

    def is_ready(self):
        assert self.process.poll() is None, (self.root / "log").read_text()
        ports = {
            port["name"]: port["containerPort"] for port in self.container["ports"]
        }
        try:
            for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
                get = self.container[probe]["httpGet"]
                urllib.request.urlopen(
                    f"http://{self.address}:{ports[get['port']]}{get['path']}",
                    timeout=5,
                ).close()
        except OSError:
            return False
        return True

    def wait_ready(self):
        deadline = time.monotonic() + 90
        while not self.is_ready():
            assert time.monotonic() < deadline, (self.root / "log").read_text()
            time.sleep(0.2)
        assert "not settings" not in (self.root / "log").read_text()

    def stop(self):
        self.process.terminate()
        assert self.process.wait(self.spec["terminationGracePeriodSeconds"]) == 0, (
            self.root / "log"
        ).read_text()

    def sql(self, text):
        command = [
            "psql",
            "-XAtq",
            "-h",
            self.address,
            "-p",
            "4566",
            "-U",
            "root",
            "-d",
            "dev",
            "-c",
            text,
        ]
        return subprocess.check_output(
            command, env=CLIENT, text=True, timeout=90
        ).strip()


def start_all(pods):
    for pod in pods:
        pod.start(pods)
    for pod in pods:
        pod.wait_ready()


def kill_all(pods):
    for pod in pods:
        if pod.process:
            pod.process.kill()
            pod.process.wait()


def check(pods):
    start_all(pods)
    frontend = next(pod for pod in pods if "frontend" in pod.name)
    subprocess.run(
        [Path(__file__).parents[1] / "packages/tutorial.sh", frontend.address],
        env=CLIENT,
        check=True,
    )
    frontend.sql("CREATE TABLE restarts (pod TEXT)")
    frontend.sql("CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM restarts")
    for pod in reversed(pods):
        pod.stop()
        pod.start(pods)
        pod.wait_ready()
        frontend.sql(f"INSERT INTO restarts VALUES ('{pod.name}')")
        print(f"restarted {pod.name}", flush=True)
    kill_all(pods)
    start_all(pods)
    frontend.sql("INSERT INTO restarts VALUES ('all')")
    assert frontend.sql("TABLE total") == str(len(pods) + 1)
    assert frontend.sql("SELECT count(*) FROM eddy_catalog.nodes") == str(len(pods))
    print("restarted all pods at once")


def main():
    replicas = [
        (o, n)
        for o in OBJECTS
        if o["kind"] == "StatefulSet"
        for n in range(o["spec"]["replicas"])
    ]
    pods = [
        Pod(owner, ordinal, f"127.0.46.{n}")
        for n, (owner, ordinal) in enumerate(replicas, 1)
    ]
    try:
        check(pods)
    finally:
        kill_all(pods)


if __name__ == "__main__":
    main()
