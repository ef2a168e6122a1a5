"""A proxy that adds TLS and SASL to the Kafka broker, which has neither."""

import base64
import contextlib
import hashlib
import hmac
import math
import socket
import socketserver
import ssl
import struct
import time

from harness.certificates import Certificates
from harness.mocks import serve

USER, PASSWORD = "ann", "open sesame"
API_VERSIONS, SASL_HANDSHAKE, SASL_AUTHENTICATE = 18, 17, 36


def frame(stream):
    (length,) = struct.unpack(">i", stream.read(4))
    return stream.read(length)


def one_step(accepts):
    yield b"" if accepts((yield)) else None


def scram(digest, password):
    """The server's side of RFC 5802."""
    first = (yield).removeprefix(b"n,,")
    challenge = (
        b"r="
        + first.split(b",r=")[1]
        + b"server,s="
        + base64.b64encode(b"salt")
        + b",i=4096"
    )
    final, proof = (yield challenge).split(b",p=")
    salted, said = (
        hashlib.pbkdf2_hmac(digest, password.encode(), b"salt", 4096),
        b",".join([first, challenge, final]),
    )
    key = hmac.digest(salted, b"Client Key", digest)
    expected = bytes(
        a ^ b
        for a, b in zip(
            key,
            hmac.digest(hashlib.new(digest, key).digest(), said, digest),
            strict=True,
        )
    )
    signature = hmac.digest(hmac.digest(salted, b"Server Key", digest), said, digest)
    yield (
        b"v=" + base64.b64encode(signature)
        if base64.b64decode(proof) == expected
        else None
    )


def log_in(client, upstream, exchange_for):
    """Answers requests up to the end of SASL; whether the login was right."""
    while True:
        request = frame(client)
        api, version, number, name = struct.unpack(">hhih", request[:10])
        body, is_over = request[10 + name :], False
        if api == API_VERSIONS and version > 0:
            answer = struct.pack(">hihhh", 35, 1, API_VERSIONS, 0, 0)
        elif api == API_VERSIONS:
            upstream.write(struct.pack(">i", len(request)) + request)
            upstream.flush()
            known = [
                entry
                for entry in struct.iter_unpack(">hhh", frame(upstream)[10:])
                if entry[0] not in (SASL_HANDSHAKE, SASL_AUTHENTICATE)
            ]
            known += [(SASL_HANDSHAKE, 0, 1), (SASL_AUTHENTICATE, 0, 0)]
            answer = struct.pack(">hi", 0, len(known)) + b"".join(
                struct.pack(">hhh", *entry) for entry in known
            )
        elif api == SASL_HANDSHAKE:
            exchange = exchange_for(body[2:].decode())
            next(exchange)
            answer = struct.pack(">hi", 0, 1) + body
        else:
            assert api == SASL_AUTHENTICATE
            reply = exchange.send(body[4:])
            is_over = not (reply or b"").startswith(b"r=")
            answer = struct.pack(
                ">hhi", 58 if reply is None else 0, -1, len(reply or b"")
            ) + (reply or b"")
        client.write(struct.pack(">ii", 4 + len(answer), number) + answer)
        client.flush()
        if is_over:
            return reply is not None


class SaslProxy(socketserver.ThreadingTCPServer):
    """`expiry_of(token)` says until when a bearer token is valid. There is no
    reauthentication: the first later request ends the connection.
    """

    daemon_threads = True

    def __init__(self, broker, folder, expiry_of=None):
        super().__init__(("127.0.0.1", 0), SaslConnection)
        self.broker, self.port, self.expiry_of = (
            broker,
            self.server_address[1],
            expiry_of,
        )
        self.password, self.is_down, self.extensions, self.requests = (
            PASSWORD,
            False,
            {},
            set(),
        )
        self.bytes_per_second = math.inf
        # The connections with a request that the broker has not answered yet.
        self.busy = set()
        self.certificates = Certificates(folder)
        self.context = ssl.create_default_context(
            ssl.Purpose.CLIENT_AUTH, cafile=self.certificates.authority
        )
        self.context.load_cert_chain(self.certificates.bundle("server"))
        serve(self)

    def options(self, topic, mechanism):
        given = {
            "bootstrap.server": f"127.0.0.1:{self.port}",
            "security.protocol": "sasl_ssl",
            "sasl.mechanism": mechanism,
        }
        given["ssl.ca.pem"] = self.certificates.authority.read_text()
        return f"connector = 'kafka', topic = '{topic}', " + ", ".join(
            f"properties.{name} = '{value}'" for name, value in given.items()
        )

    def stop(self):
        self.is_down = True

    def start(self):
        self.is_down = False


class SaslConnection(socketserver.BaseRequestHandler):
    def accepts_token(self, message):
        self.server.extensions = fields = dict(
            pair.split("=", 1) for pair in message.decode().split("\x01")[1:] if pair
        )
        self.expiry = self.server.expiry_of(fields.pop("auth").removeprefix("Bearer "))
        return time.time() < self.expiry

    def exchange_for(self, mechanism):
        if mechanism == "PLAIN":
            return one_step(
                lambda message: message == f"\0{USER}\0{self.password}".encode()
            )
        return (
            one_step(self.accepts_token)
            if mechanism == "OAUTHBEARER"
            else scram("sha" + mechanism[-3:], self.password)
        )

    def handle(self):
        proxy, self.password, self.expiry = self.server, self.server.password, math.inf
        own, its = (
            b"127.0.0.1" + struct.pack(">i", port)
            for port in (proxy.port, proxy.broker.port)
        )
        with contextlib.suppress(OSError, struct.error):
            client = proxy.context.wrap_socket(self.request, server_side=True).makefile(
                "rwb"
            )
            upstream = socket.create_connection(
                ("127.0.0.1", proxy.broker.port)
            ).makefile("rwb")
            is_logged_in = not proxy.is_down and log_in(
                client, upstream, self.exchange_for
            )
            while (
                is_logged_in
                and (request := frame(client))
                and time.time() < self.expiry
                and proxy.password == self.password
                and not proxy.is_down
            ):
                proxy.requests.add(request[:2] + request[8:200])
                proxy.busy.add(self)
                time.sleep(len(request) / proxy.bytes_per_second)
                send(upstream, request)
                answer = frame(upstream)
                proxy.busy.discard(self)
                # Clients must not learn the broker's own address.
                send(client, answer.replace(its, own))


def send(stream, message):
    stream.write(struct.pack(">i", len(message)) + message)
    stream.flush()
