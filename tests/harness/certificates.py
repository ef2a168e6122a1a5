"""A certificate authority for servers and clients on this machine."""

import subprocess


class Certificates:
    def __init__(self, folder):
        self.folder, self.authority = folder, folder / "ca.pem"
        self.request("ca", "-addext", "keyUsage=keyCertSign,cRLSign")

    def request(self, name, *arguments):
        command = [
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-subj",
            f"/O={name}/CN={name}",
        ]
        subprocess.run(
            [*command, "-keyout", f"{name}.key", "-out", f"{name}.pem", *arguments],
            cwd=self.folder,
            check=True,
            capture_output=True,
        )

    def issue(self, name):
        """The texts of a certificate for 127.0.0.1 and of its key."""
        self.request(
            name,
            "-CA",
            "ca.pem",
            "-CAkey",
            "ca.key",
            "-addext",
            "subjectAltName=IP:127.0.0.1",
            "-addext",
            "basicConstraints=CA:FALSE",
        )
        return [
            (self.folder / f"{name}.{ending}").read_text() for ending in ("pem", "key")
        ]

    def bundle(self, name):
        """A file with both."""
        path = self.folder / f"{name}-bundle.pem"
        path.write_text("".join(self.issue(name)))
        return path

    def client_options(self):
        certificate, key = self.issue("client")
        return f"ssl.root.cert = '{self.authority.read_text()}', ssl.cert = '{certificate}', ssl.key = '{key}'"
