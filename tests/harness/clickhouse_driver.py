"""ClickHouse's HTTP interface in front of chdb, which is its engine as a library. Takes
a folder and a port.
"""

import http.server
import re
import sys
import urllib.parse
from pathlib import Path

from chdb import session

SESSION = session.Session(sys.argv[1])
DATA = Path(sys.argv[1]) / "inserted"


def query(statement):
    # Unlike the server, chdb takes an empty line for the end of inline data.
    if inserted := re.match(rb"(INSERT .*)( FORMAT \w+)\n", statement):
        DATA.write_bytes(statement[inserted.end() :])
        statement = inserted[1] + f" FROM INFILE '{DATA}'".encode() + inserted[2]
    return SESSION.query(statement.decode(), "TabSeparated").bytes()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        settings = dict(urllib.parse.parse_qsl(self.path.partition("?")[2]))
        settings.pop("wait_end_of_query", None)
        statement = self.rfile.read(int(self.headers["content-length"]))
        try:
            SESSION.query(
                "SET "
                + ", ".join(
                    f"{name} = '{value}'"
                    for name, value in (
                        {"insert_deduplication_token": ""} | settings
                    ).items()
                )
            )
            body = query(statement)
            self.send_response(200)
        except (RuntimeError, UnicodeDecodeError) as error:
            body = getattr(error, "object", None) or str(error).encode()
            self.send_response(500)
            self.send_header(
                "x-clickhouse-exception-code",
                re.search(rb"Code: (\d+)", body)[1].decode(),
            )
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


http.server.HTTPServer(("127.0.0.1", int(sys.argv[2])), Handler).serve_forever()
