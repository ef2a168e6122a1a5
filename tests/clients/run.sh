#!/bin/sh
# Clients from their own packages against a running server: tests/clients/run.sh [host] [port] [client]. Nightly work: it needs the network for the packages,
# Python 3, and for the others node with npm, and java with the driver in $JDBC (Debian: libpostgresql-jdbc-java). The same scripts pass on PostgreSQL.
# An argument after host and port runs only those of Python's clients whose names begin so.
set -eu
cd "$(dirname "$0")"
host=${1:-127.0.0.1} port=${2:-4566} only=${3:-} failed=
venv=${CLIENTS_VENV:-$(mktemp -d)/venv}
[ -x "$venv/bin/python" ] || python3 -m venv "$venv"
"$venv/bin/pip" install -q 'psycopg[binary]==3.*' 'psycopg2-binary==2.*' asyncpg 'SQLAlchemy==2.*' pandas polars pyarrow adbc-driver-postgresql
"$venv/bin/python" clients.py "$host" "$port" "$only" || failed="$failed python"
[ -z "$only" ] || { [ -z "$failed" ]; exit; }
if command -v npm >/dev/null; then
    modules=$(mktemp -d)
    npm install --silent --prefix "$modules" pg pg-cursor sequelize typeorm reflect-metadata
    NODE_PATH="$modules/node_modules" node node.js "$host" "$port" || failed="$failed node"
else
    echo "node: skipped, there is no npm"
fi
jdbc=${JDBC:-/usr/share/java/postgresql.jar}
if command -v javac >/dev/null && [ -f "$jdbc" ]; then
    java -Duser.timezone=Europe/Berlin -cp "$jdbc" Jdbc.java "$host" "$port" || failed="$failed pgjdbc"
else
    echo "pgjdbc: skipped, there is no javac or no $jdbc"
fi
[ -z "$failed" ] || { echo "failed:$failed"; exit 1; }
