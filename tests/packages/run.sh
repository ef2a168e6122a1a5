#!/usr/bin/env bash
# Unpacks each package of `cargo xtask dist` outside the checkout and runs the tutorial with it: run.sh target/packages [OTHER BINARY ..]
set -euo pipefail
here=$(realpath "$(dirname "$0")")
packages=$(realpath "$1")
shift
work=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$work"' EXIT

(cd "$packages" && sha256sum --check SHA256SUMS)
mkdir "$work/tar"
tar -xf "$packages"/*.tar.gz -C "$work/tar" --strip-components=1
dpkg-deb --extract "$packages"/*.deb "$work/deb"
python3 -m venv "$work/wheel"
"$work/wheel/bin/pip" install -q --no-index "$packages"/*.whl

# Its own loopback address, so that a developer's server is left alone.
host=127.0.45.1
for binary in "$work"/{tar,deb/usr,wheel}/bin/eddyline "$@"; do
    "$binary" --version
    env -C "$(mktemp -d -p "$work")" "$(realpath "$binary")" --pg-listen $host:4566 --http-listen $host:4567 --log warn &
    server=$!
    curl -fs --retry 30 --retry-delay 1 --retry-connrefused -o /dev/null $host:4567/readyz
    "$here/tutorial.sh" $host
    kill $server
    wait $server
done
