"""Eddyline clusters on this machine."""

from harness.nodes import launch
from harness.processes import at_scope_exit, free_port
from harness.sql import connect
from harness.waiting import TIMEOUT, until

ROLES_BY_PREFIX = {
    "meta": "meta",
    "compute": "compute,compactor",
    "compactor": "compactor",
    "frontend": "frontend",
    "server": "meta,compute,frontend",
    "all": "meta,compute,compactor,frontend",
}


def roles_of(name):
    return ROLES_BY_PREFIX[name.partition("-")[0]]


class NodeGroup:
    """The processes of a cluster, with the methods of one process: they end together."""

    ROLES = ("meta,compactor", "compute", "compute", "frontend")

    def __init__(self, folder, ports, variables):
        shared = [
            "--meta",
            f"127.0.0.1:{ports[0]}",
            "--store-url",
            variables.get("EDDYLINE_STORE_URL", f"{folder}/store"),
        ]
        self.all = [
            launch(
                [
                    *shared,
                    "--roles",
                    roles,
                    "--listen",
                    f"127.0.0.1:{port}",
                    "--data-dir",
                    f"{folder}/node-{number}",
                ],
                variables,
            )
            for number, (roles, port) in enumerate(zip(self.ROLES, ports, strict=True))
        ]

    def kill(self):
        for process in self.all:
            process.kill()

    def terminate(self):
        for process in reversed(self.all):
            process.terminate()
            process.wait()

    def wait(self, timeout=TIMEOUT):
        """Waits for the first node to end, kills the others, and returns the exit
        status of the first.
        """
        ended = until(
            lambda: [
                process.returncode for process in self.all if process.poll() is not None
            ],
            bool,
            timeout,
        )
        self.kill()
        for process in self.all:
            process.wait()
        return ended[0]


class Cluster:
    """Nodes that can be stopped and started one by one. A node's name begins with its
    role or `all`, and it runs the current `program`.
    """

    NODES = ("meta-0", "meta-1", "meta-2", "compute-0", "frontend-0", "frontend-1")

    def __init__(self, folder, nodes=NODES, program=None, **variables):
        self.folder, self.program, self.variables, self.processes = (
            folder,
            program,
            variables,
            {},
        )
        self.ports = {name: (free_port(), free_port()) for name in nodes}
        self.urls = [self.url(name) for name in nodes if "frontend" in roles_of(name)]
        at_scope_exit(self.kill)
        self.start(*self.ports)

    def url(self, name):
        return f"postgres://root@127.0.0.1:{self.ports[name][1]}/dev"

    def leader(self):
        """The name of the meta leader, once there is one."""
        query = "SELECT address FROM eddy_catalog.nodes WHERE state = 'leader'"
        with connect(self.urls[0]) as connection:
            (address,) = until(lambda: connection.execute(query).fetchone(), bool)
        return next(
            name
            for name, ports in self.ports.items()
            if address.endswith(f":{ports[0]}")
        )

    def start(self, *names):
        metas = ",".join(
            f"127.0.0.1:{ports[0]}"
            for name, ports in self.ports.items()
            if "meta" in roles_of(name)
        )
        for name in names:
            rpc_port, pg_port = self.ports[name]
            arguments = [
                "--roles",
                roles_of(name),
                "--meta",
                metas,
                "--listen",
                f"127.0.0.1:{rpc_port}",
                "--memory-limit",
                "512MiB",
            ]
            arguments += [
                "--store-url",
                self.variables.get("EDDYLINE_STORE_URL", self.folder / "store"),
                "--data-dir",
                self.folder / name,
            ]
            self.processes[name] = launch(
                arguments, self.variables, self.program, pg_port
            )
        for name in names:
            assert any("http://" in line for line in self.processes[name].stdout), (
                f"{name} ended before it was ready"
            )

    def stop(self, name):
        """Shuts a node down gracefully."""
        self.processes[name].terminate()
        assert self.processes[name].wait(TIMEOUT) == 0, (
            f"{name} did not shut down cleanly"
        )

    def restart(self, name):
        self.processes[name].kill()
        self.processes[name].wait()
        self.start(name)

    def kill(self):
        for process in self.processes.values():
            process.kill()
            process.wait()
