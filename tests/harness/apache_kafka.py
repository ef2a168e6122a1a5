"""Apache Kafka in KRaft mode, from Maven Central. It needs Java and Maven."""

import contextlib
import subprocess

from confluent_kafka import KafkaException
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    NewTopic,
    ResourcePatternType,
    ResourceType,
)

from harness.databases import new_folder
from harness.processes import at_scope_exit, free_port, is_listening, spawn
from harness.programs import java_command
from harness.sql import unique_name
from harness.waiting import TIMEOUT, until

START_SECONDS = 180
CLUSTER_ID = "ZWRkeWxpbmUtdGVzdHMtMQ"
USER, PASSWORD, MECHANISM = "app", "secret", "SCRAM-SHA-512"
PLAIN_LISTENERS = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT"
# Retention, transaction timeouts and failover take seconds instead of minutes.
QUICK = {
    "group.initial.rebalance.delay.ms": 0,
    "log.initial.task.delay.ms": 0,
    "log.retention.check.interval.ms": 1000,
    "log.cleaner.backoff.ms": 500,
    "log.cleaner.dedupe.buffer.size": 4 << 20,
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 1000,
}


def run_tool(main, *arguments, lines=()):
    """Runs one of Kafka's programs, and returns the lines that it prints."""
    done = subprocess.run(
        [*java_command("kafka"), "-Dlog4j2.level=OFF", main, *map(str, arguments)],
        input="".join(f"{line}\n" for line in lines),
        capture_output=True,
        text=True,
        timeout=START_SECONDS,
        check=False,
    )
    assert done.returncode == 0, done.stderr + done.stdout
    return done.stdout.splitlines()


class ApacheKafka:
    """Brokers are numbered from 1. The first is also the controller, so it must stay up
    while others fail.

    Each broker has a listener for superusers, and one where `USER` logs in and is
    subject to ACLs. With `certificates`, that one has TLS, and also takes OAUTHBEARER
    with unsigned tokens.
    """

    def __init__(self, brokers=1, settings=None, certificates=None):
        self.folder, self.processes, self.certificates = new_folder(), {}, certificates
        nodes = range(1, brokers + 1)
        self.controller_port = free_port()
        self.ports, self.login_ports = (
            {node: free_port() for node in nodes} for _ in range(2)
        )
        self.address = f"127.0.0.1:{self.ports[1]}"
        self.config = {"bootstrap.servers": self.address, "log_level": 0}
        replicas = {
            "offsets.topic.replication.factor": brokers,
            "transaction.state.log.replication.factor": brokers,
            "transaction.state.log.min.isr": min(brokers, 2),
        }
        at_scope_exit(lambda: self.kill(*self.processes))
        for node in nodes:
            self.format(node, QUICK | replicas | (settings or {}))
        self.start(*nodes)
        self.admin = AdminClient(self.config)
        until(lambda: len(self.admin.list_topics(timeout=TIMEOUT).brokers), brokers)

    def format(self, node, settings):
        listeners = {"PLAINTEXT": self.ports[node], "LOGIN": self.login_ports[node]}
        if node == 1:
            listeners["CONTROLLER"] = self.controller_port
        own = {
            "node.id": node,
            "process.roles": "broker,controller" if node == 1 else "broker",
            "log.dirs": self.folder / str(node),
            "controller.quorum.voters": f"1@127.0.0.1:{self.controller_port}",
            "controller.listener.names": "CONTROLLER",
            "listeners": ",".join(
                f"{name}://127.0.0.1:{port}" for name, port in listeners.items()
            ),
            "listener.security.protocol.map": f"{PLAIN_LISTENERS},LOGIN:SASL_PLAINTEXT",
            "sasl.enabled.mechanisms": MECHANISM,
            f"listener.name.login.{MECHANISM.lower()}.sasl.jaas.config": "org.apache.kafka.common.security.scram.ScramLoginModule required;",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS",
        }
        if self.certificates:
            own |= {
                "listener.security.protocol.map": f"{PLAIN_LISTENERS},LOGIN:SASL_SSL",
                "ssl.keystore.type": "PEM",
                "ssl.keystore.location": self.certificates.bundle(f"broker{node}"),
                "sasl.enabled.mechanisms": f"{MECHANISM},OAUTHBEARER",
                "listener.name.login.oauthbearer.sasl.jaas.config": 'org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker";',
                "listener.name.login.connections.max.reauth.ms": 3_600_000,
            }
        path = self.folder / f"{node}.properties"
        path.write_text(
            "".join(f"{name}={value}\n" for name, value in (own | settings).items())
        )
        user = f"{MECHANISM}=[name={USER},password={PASSWORD}]"
        run_tool(
            "kafka.tools.StorageTool",
            "format",
            f"--cluster-id={CLUSTER_ID}",
            f"--config={path}",
            f"--add-scram={user}",
        )

    def start(self, *nodes):
        for node in nodes:
            command = [
                *java_command("kafka"),
                "kafka.Kafka",
                self.folder / f"{node}.properties",
            ]
            with open(self.folder / f"{node}.log", "a") as log:
                self.processes[node] = spawn(command, stdout=log, stderr=log)

        def is_up(node):
            log = self.folder / f"{node}.log"
            assert self.processes[node].poll() is None, log.read_text()[-2000:]
            return is_listening(self.ports[node])

        until(lambda: all(map(is_up, nodes)), True, START_SECONDS)

    def kill(self, *nodes):
        for node in nodes:
            self.processes[node].kill()
            self.processes[node].wait()

    def leaders(self, topic):
        """By partition; -1 stands for none."""
        found = self.admin.list_topics(timeout=TIMEOUT).topics.get(topic)
        partitions = found.partitions if found else {}
        return [partitions[number].leader for number in sorted(partitions)]

    def topic(self, replicas=((1,),), name=None, **config):
        """`replicas` has the brokers of each partition. An underscore in a setting
        stands for a dot.
        """
        name = name or unique_name("topic")
        new = NewTopic(
            name,
            len(replicas),
            replica_assignment=[list(brokers) for brokers in replicas],
            config={key.replace("_", "."): value for key, value in config.items()},
        )
        self.admin.create_topics([new])[name].result()
        until(lambda: self.leaders(name), [brokers[0] for brokers in replicas])
        return name

    def delete(self, topic):
        self.admin.delete_topics([topic])[topic].result()
        until(lambda: self.leaders(topic), [])

    def options(self, topic):
        return f"connector = 'kafka', topic = '{topic}', properties.bootstrap.server = '{self.address}'"

    def user_options(self, topic):
        return (
            f"connector = 'kafka', topic = '{topic}', properties.bootstrap.server = '127.0.0.1:{self.login_ports[1]}', "
            f"properties.security.protocol = 'sasl_plaintext', properties.sasl.mechanism = '{MECHANISM}', "
            f"properties.sasl.username = '{USER}', properties.sasl.password = '{PASSWORD}'"
        )

    def grant(self, operation, resource, prefix):
        self.change_acl(AclBinding, operation, resource, prefix)

    def revoke(self, operation, resource, prefix):
        self.change_acl(AclBindingFilter, operation, resource, prefix)

    def change_acl(self, kind, operation, resource, prefix):
        """Returns once a broker has the change."""
        entry = (
            ResourceType[resource],
            prefix,
            ResourcePatternType.PREFIXED,
            f"User:{USER}",
            "*",
            AclOperation[operation],
            AclPermissionType.ALLOW,
        )
        is_grant = kind is AclBinding
        change = self.admin.create_acls if is_grant else self.admin.delete_acls
        for done in change([kind(*entry)]).values():
            done.result()

        def is_granted():
            with contextlib.suppress(KafkaException):
                return bool(self.admin.describe_acls(AclBindingFilter(*entry)).result())
            return None

        until(is_granted, is_grant)

    def produce_with_java(self, topic, values):
        run_tool(
            "org.apache.kafka.tools.ConsoleProducer",
            f"--bootstrap-server={self.address}",
            f"--topic={topic}",
            lines=values,
        )

    def read_with_java(self, topic, quiet_ms=10_000):
        """The committed values of all partitions, until none has come for a time."""
        return run_tool(
            "org.apache.kafka.tools.consumer.ConsoleConsumer",
            f"--bootstrap-server={self.address}",
            f"--topic={topic}",
            "--from-beginning",
            "--isolation-level=read_committed",
            f"--timeout-ms={quiet_ms}",
        )
