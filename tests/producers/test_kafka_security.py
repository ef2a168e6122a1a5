"""TLS and SASL. The broker has neither, so a proxy in front of it adds both."""

import base64
import contextlib
import hashlib
import hmac
import json
import socket
import socketserver
import ssl
import struct
import subprocess

import pytest

from harness import serve

USER, PASSWORD = "ann", "open sesame"
API_VERSIONS, SASL_HANDSHAKE, SASL_AUTHENTICATE = 18, 17, 36


def frame(stream):
    (length,) = struct.unpack(">i", stream.read(4))
    return stream.read(length)


def plain():
    yield b"" if (yield) == f"\0{USER}\0{PASSWORD}".encode() else None


def scram(digest):
    """The server's side of RFC 5802."""
    first = (yield).removeprefix(b"n,,")
    challenge = b"r=" + first.split(b",r=")[1] + b"server,s=" + base64.b64encode(b"salt") + b",i=4096"
    final, proof = (yield challenge).split(b",p=")
    salted, said = hashlib.pbkdf2_hmac(digest, PASSWORD.encode(), b"salt", 4096), b",".join([first, challenge, final])
    key = hmac.digest(salted, b"Client Key", digest)
    expected = bytes(a ^ b for a, b in zip(key, hmac.digest(hashlib.new(digest, key).digest(), said, digest), strict=True))
    signature = hmac.digest(hmac.digest(salted, b"Server Key", digest), said, digest)
    yield b"v=" + base64.b64encode(signature) if base64.b64decode(proof) == expected else None


def log_in(client, upstream):
    """Answers requests up to the end of SASL; whether the password was right."""
    while True:
        request = frame(client)
        api, version, number, name = struct.unpack(">hhih", request[:10])
        body, is_over = request[10 + name :], False
        if api == API_VERSIONS and version > 0:
            answer = struct.pack(">hihhh", 35, 1, API_VERSIONS, 0, 0)
        elif api == API_VERSIONS:
            upstream.write(struct.pack(">i", len(request)) + request)
            upstream.flush()
            known = [entry for entry in struct.iter_unpack(">hhh", frame(upstream)[10:]) if entry[0] not in (SASL_HANDSHAKE, SASL_AUTHENTICATE)]
            known += [(SASL_HANDSHAKE, 0, 1), (SASL_AUTHENTICATE, 0, 0)]
            answer = struct.pack(">hi", 0, len(known)) + b"".join(struct.pack(">hhh", *entry) for entry in known)
        elif api == SASL_HANDSHAKE:
            exchange = plain() if body[2:] == b"PLAIN" else scram("sha" + body[-3:].decode())
            next(exchange)
            answer = struct.pack(">hi", 0, 1) + body
        else:
            assert api == SASL_AUTHENTICATE
            reply = exchange.send(body[4:])
            is_over = not (reply or b"").startswith(b"r=")
            answer = struct.pack(">hhi", 58 if reply is None else 0, -1, len(reply or b"")) + (reply or b"")
        client.write(struct.pack(">ii", 4 + len(answer), number) + answer)
        client.flush()
        if is_over:
            return reply is not None


@pytest.fixture
def secured(broker, folder):
    """The port of the proxy, whose certificate is `ca.pem`."""
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test", "-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run([*request, "-keyout", folder / "key.pem", "-out", folder / "ca.pem"], check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "ca.pem", folder / "key.pem")

    class Proxy(socketserver.BaseRequestHandler):
        def handle(self):
            own, its = (b"127.0.0.1" + struct.pack(">i", port) for port in (self.server.server_address[1], broker.port))
            with contextlib.suppress(OSError, struct.error):
                client = context.wrap_socket(self.request, server_side=True).makefile("rwb")
                upstream = socket.create_connection(("127.0.0.1", broker.port)).makefile("rwb")
                is_logged_in = log_in(client, upstream)
                while is_logged_in:
                    for source, target in [(client, upstream), (upstream, client)]:
                        # Clients must not learn the broker's own address.
                        message = frame(source).replace(its, own)
                        target.write(struct.pack(">i", len(message)) + message)
                        target.flush()

    proxy = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Proxy)
    proxy.daemon_threads = True
    serve(proxy)
    return proxy.server_address[1]


def connector(port, topic, mechanism, password, authority):
    options = {"bootstrap.server": f"127.0.0.1:{port}", "security.protocol": "sasl_ssl", "sasl.mechanism": mechanism}
    options |= {"sasl.username": USER, "sasl.password": password} | ({"ssl.ca.location": authority} if authority else {})
    return f"WITH (connector = 'kafka', topic = '{topic}', " + ", ".join(f"properties.{name} = '{value}'" for name, value in options.items()) + ")"


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_rows_go_in_and_out_over_tls_and_sasl(server, broker, secured, folder, mechanism):
    source, target = broker.topic(), broker.topic()
    broker.produce(source, ['{"id": 1}'])
    clauses = [connector(secured, topic, mechanism, PASSWORD, folder / "ca.pem") + " FORMAT PLAIN ENCODE JSON" for topic in (source, target)]
    server.run(f"CREATE SOURCE s (id INT) {clauses[0]}", f"CREATE SINK out FROM s {clauses[1]}")
    server.expect("SELECT delivered FROM eddy_catalog.sinks", [("1",)])
    assert [json.loads(value) for _, value in broker.read(target)] == [{"id": 1}]


def test_a_wrong_password_and_an_unknown_authority_are_named(server, broker, secured, folder):
    for password, authority, cause in [("wrong", folder / "ca.pem", "uthentication"), (PASSWORD, None, "certificate")]:
        clause = connector(secured, broker.topic(), "SCRAM-SHA-256", password, authority)
        assert cause in server.refusal(f"CREATE SOURCE s (id INT) {clause} FORMAT PLAIN ENCODE JSON")[1]
