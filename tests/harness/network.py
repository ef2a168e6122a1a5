"""A cluster whose links a test can cut and delay."""

import asyncio
import contextlib
import os
import threading

from harness.cluster import Cluster
from harness.processes import at_scope_exit, free_port, run_program

NODE_ID_FIELD = 4 << 3


def sender_of(hello):
    """The node ID in a handshake: a protobuf message after its length. The magic number
    and the version come first, and then the name of the cluster, if it has one.
    """
    rest = hello[4 + 5 + 2 :]
    if rest[0] == 3 << 3 | 2:
        rest = rest[2 + rest[1] :]
    return rest[1] if rest[0] == NODE_ID_FIELD else 0


class ProxiedCluster(Cluster):
    """Each node is reached through a proxy. A link that is cut loses no bytes, and only
    stops, as TCP does.
    """

    def __init__(self, folder, nodes=Cluster.NODES, **variables):
        self.proxies = {name: free_port() for name in nodes}
        self.cuts, self.delays, self.names = set(), {}, {}
        self.loop = asyncio.new_event_loop()
        self.listeners = []
        threading.Thread(target=self.loop.run_forever, daemon=True).start()
        at_scope_exit(self.close)
        for name, port in self.proxies.items():
            listen = asyncio.start_server(
                lambda *streams, name=name: self.serve(name, *streams),
                self.proxy_host(name),
                port,
            )
            self.listeners.append(self.call(listen))
        super().__init__(folder, nodes, **variables)
        self.names = {number: name for name, number in self.ids().items()}

    def call(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result()

    def close(self):
        async def end_connections():
            for listener in self.listeners:
                listener.close()
            self.heal()
            tasks = asyncio.all_tasks() - {asyncio.current_task()}
            await asyncio.gather(*tasks, return_exceptions=True)

        self.kill()
        self.call(end_connections())
        self.loop.call_soon_threadsafe(self.loop.stop)

    def proxy_host(self, name):
        return "127.0.0.1"

    def address(self, name):
        return f"{self.proxy_host(name)}:{self.proxies[name]}"

    def cut(self, name, *others):
        """Stops what a node exchanges with some others, or with all."""
        for other in others or set(self.ports) - {name}:
            self.cuts |= {(name, other), (other, name)}

    def heal(self):
        self.cuts, self.delays = set(), {}

    async def serve(self, name, reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            hello = await reader.readexactly(4)
            hello += await reader.readexactly(int.from_bytes(hello))
            sender = sender_of(hello)
            back, forth = await asyncio.open_connection(
                self.host(name), self.ports[name][0]
            )
            await asyncio.gather(
                self.forward(
                    lambda: (self.names.get(sender), name), reader, forth, hello
                ),
                self.forward(lambda: (name, self.names.get(sender)), back, writer, b""),
            )

    async def forward(self, link, reader, writer, data):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while True:
                data = data or await reader.read(1 << 16)
                if delay := self.delays.get(link()):
                    await asyncio.sleep(delay)
                while link() in self.cuts:
                    await asyncio.sleep(0.02)
                if not data:
                    return
                writer.write(data)
                await writer.drain()
                data = b""


class NamespaceCluster(ProxiedCluster):
    """Each node has a network namespace, and a cut drops packets in the kernel. The
    proxies only delay. Needs root.
    """

    def __init__(self, folder, nodes=Cluster.NODES, **variables):
        self.bridge, self.numbers = f"el{os.getpid()}", {}
        self.subnet, self.dropped = f"198.18.{os.getpid() % 256}", set()
        ip(f"link add {self.bridge} up type bridge")
        # The first address is that of the test's clients, which no cut affects.
        ip(f"address add {self.subnet}.254/24 dev {self.bridge}")
        at_scope_exit(lambda: ip(f"link delete {self.bridge}"))
        for number, name in enumerate(nodes, 1):
            self.numbers[name] = number
            self.add_namespace(name)
        super().__init__(folder, nodes, EDDYLINE_ALLOW_ANYBODY="true", **variables)

    def add_namespace(self, name):
        space = self.namespace(name)
        ip(f"netns add {space}")
        at_scope_exit(lambda: ip(f"netns delete {space}"))
        ip(
            f"link add {space} up master {self.bridge} type veth peer eth0 netns {space}"
        )
        ip(f"address add {self.proxy_host(name)}/24 dev {self.bridge}")
        ip(f"-n {space} address add {self.host(name)}/24 dev eth0")
        ip(f"-n {space} link set eth0 up")
        ip(f"-n {space} link set lo up")

    def namespace(self, name):
        return f"{self.bridge}-{self.numbers[name]}"

    def host(self, name):
        return f"{self.subnet}.{self.numbers[name]}"

    def proxy_host(self, name):
        return f"{self.subnet}.{100 + self.numbers[name]}"

    def launcher(self, name):
        return ["ip", "netns", "exec", self.namespace(name)]

    def cut(self, name, *others):
        for other in others or set(self.ports) - {name}:
            for sender, receiver in [(name, other), (other, name)]:
                neighbour = f"{self.proxy_host(receiver)} dev eth0"
                # No interface has this hardware address.
                ip(
                    f"-n {self.namespace(sender)} neighbour replace {neighbour} lladdr 02:00:00:00:00:01"
                )
                self.dropped.add(
                    f"-n {self.namespace(sender)} neighbour delete {neighbour}"
                )

    def heal(self):
        super().heal()
        while self.dropped:
            ip(self.dropped.pop())


def ip(command):
    run_program("ip", *command.split())
