"""Ports and child processes."""

import collections
import contextlib
import os
import random
import shutil
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

# Below the ephemeral range: an outgoing connection could otherwise take the port of a
# server that is down. The Rust tests have the ports below these.
PORTS = range(18_000, 30_000)
MAX_RESERVATIONS = 128
RESERVATIONS = collections.deque()
# Linux signals a child when the thread that started it ends, so one long-lived thread
# starts them all.
SPAWNER = ThreadPoolExecutor(max_workers=1)
DIE_WITH_PARENT = (
    [setpriv, "--pdeathsig", "KILL"] if (setpriv := shutil.which("setpriv")) else []
)
SCOPES = []


def free_port():
    """A TCP port that no other test process gets, even while its server is down. The
    UDP port of the same number is the lock.
    """
    for port in random.SystemRandom().sample(PORTS, 200):
        lock = socket.socket(type=socket.SOCK_DGRAM)
        try:
            lock.bind(("127.0.0.1", port))
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", port))
        except OSError:
            lock.close()
            continue
        RESERVATIONS.append(lock)
        if len(RESERVATIONS) > MAX_RESERVATIONS:
            RESERVATIONS.popleft().close()
        return port
    raise AssertionError("no port is free")


def spawn(command, **options):
    """`subprocess.Popen` for a server. Where util-linux is installed, the server does
    not survive a crash of this process.
    """
    return SPAWNER.submit(
        subprocess.Popen, [*DIE_WITH_PARENT, *command], **options
    ).result()


@contextlib.contextmanager
def server_scope():
    """Stops the servers that were created in the block, the last one first. `pop_all()`
    on its value defers that.
    """
    with contextlib.ExitStack() as scope:
        SCOPES.append(scope)
        try:
            yield scope
        finally:
            SCOPES.remove(scope)


def start_for_fixture(request, start, **settings):
    """Starts a server that ends with the fixture, not with the test that first asks for it."""
    with server_scope() as scope:
        started = start(**settings)
        request.addfinalizer(scope.pop_all().close)
    return started


def at_scope_exit(stop):
    if SCOPES:
        SCOPES[-1].callback(stop)


def run_program(*command, cwd=None, **variables):
    """Runs a program that must succeed. pytest shows its output if it does not."""
    variables = {name: str(value) for name, value in variables.items()}
    subprocess.run(
        [str(word) for word in command],
        cwd=cwd,
        env=os.environ | variables,
        stdin=subprocess.DEVNULL,
        check=True,
    )


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


def cpu_seconds(server):
    fields = (
        Path(f"/proc/{server.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
    )
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
