"""Eddyline clusters on this machine."""

from harness.nodes import addresses_when_ready, launch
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
        self.http = {}
        self.urls = [self.url(name) for name in nodes if "frontend" in roles_of(name)]
        at_scope_exit(self.kill)
        self.start(*self.ports)

    def host(self, name):
        """Where a node listens."""
        return "127.0.0.1"

    def launcher(self, name):
        """The command that runs its program."""
        return []

    def url(self, name):
        return f"postgres://root@{self.host(name)}:{self.ports[name][1]}/dev"

    def address(self, name):
        """Where the other nodes reach it."""
        return f"{self.host(name)}:{self.ports[name][0]}"

    def ids(self):
        """The ID of each node."""
        with connect(self.urls[0]) as connection:
            nodes = connection.execute("SELECT address, id FROM eddy_catalog.nodes")
            ids = dict(nodes.fetchall())
        return {name: ids.get(self.address(name)) for name in self.ports}

    def leader(self):
        """The name of the meta leader, once there is one."""
        query = "SELECT address FROM eddy_catalog.nodes WHERE state = 'leader'"
        with connect(self.urls[0]) as connection:
            (address,) = until(lambda: connection.execute(query).fetchone(), bool)
        return next(name for name in self.ports if self.address(name) == address)

    def arguments(self, name):
        metas = [self.address(name) for name in self.ports if "meta" in roles_of(name)]
        settings = {
            "--roles": roles_of(name),
            "--meta": ",".join(metas),
            "--listen": f"{self.host(name)}:{self.ports[name][0]}",
            "--advertise": self.address(name),
            "--memory-limit": "512MiB",
            "--store-url": self.variables.get(
                "EDDYLINE_STORE_URL", self.folder / "store"
            ),
            "--data-dir": self.folder / name,
        }
        return [word for setting in settings.items() for word in setting]

    def start(self, *names, flags=(), **variables):
        """The flags and variables are for these processes only."""
        for name in names:
            self.processes[name] = launch(
                [*self.arguments(name), *flags],
                self.variables | variables,
                self.program,
                f"{self.host(name)}:{self.ports[name][1]}",
                self.launcher(name),
            )
        for name in names:
            address = addresses_when_ready(self.processes[name], "http")["http"]
            self.http[name] = f"http://{address}"

    def signal(self, name, number):
        self.processes[name].send_signal(number)

    def stop(self, name):
        """Shuts a node down gracefully."""
        self.processes[name].terminate()
        assert self.processes[name].wait(TIMEOUT) == 0, (
            f"{name} did not shut down cleanly"
        )

    def restart(self, name):
        self.kill(name)
        self.start(name)

    def kill(self, *names):
        """Kills some nodes, or all."""
        for name in names or self.processes:
            self.processes[name].kill()
            self.processes[name].wait()
