"""Three meta nodes, a compute node and two frontends, each of which can be killed and started again."""

import os
import random
import socket
import subprocess

# Below those that the system gives to outgoing connections, which could take the port of a node that is down.
PORTS = iter(random.sample(range(12_000, 30_000), 1000))


def free_port():
    for port in PORTS:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)):
                return port
    raise AssertionError("no port is free")


class Cluster:
    def __init__(self, folder):
        self.folder, self.processes = folder, {}
        self.ports = {name: (free_port(), free_port()) for name in ("meta-0", "meta-1", "meta-2", "compute-0", "frontend-0", "frontend-1")}
        self.urls = [f"postgres://root@127.0.0.1:{ports[1]}/dev" for name, ports in self.ports.items() if name.startswith("frontend")]
        self.start(*self.ports)

    def start(self, *names):
        metas = ",".join(f"127.0.0.1:{ports[0]}" for name, ports in self.ports.items() if name.startswith("meta"))
        for name in names:
            role, (own, postgres) = name.partition("-")[0].replace("compute", "compute,compactor"), self.ports[name]
            command = [os.environ["TESTED_PROGRAM"], "standalone", "--roles", role, "--meta", metas, "--listen", f"127.0.0.1:{own}"]
            command += ["--pg-listen", f"127.0.0.1:{postgres}", "--http-listen", "127.0.0.1:0", "--memory-limit", "512MiB", "--log", "error"]
            command += ["--store-url", self.folder / "store", "--data-dir", self.folder / name]
            self.processes[name] = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        for name in names:
            assert any("http://" in line for line in self.processes[name].stdout), f"{name} ended before it was ready"

    def restart(self, name):
        self.processes[name].kill()
        self.processes[name].wait()
        self.start(name)

    def kill(self):
        for process in self.processes.values():
            process.kill()
            process.wait()
