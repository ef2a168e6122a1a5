"""Rebuilds `src/http/console/vendor` from `requirements/console_libraries.npm`. The
bundles are committed, so a build needs no Node.js.
"""

import json
import shutil
import subprocess

from environments import ROOT, node_modules

VENDOR = ROOT / "src/http/console/vendor"


def main() -> None:
    modules = node_modules("console_libraries")
    packages = set()
    # Each declaration file lists what its bundle exports.
    for exports in VENDOR.glob("*.d.ts"):
        bundle = VENDOR / exports.name.replace(".d.ts", ".js")
        options = [
            "--bundle",
            "--minify",
            "--format=esm",
            "--metafile=inputs.json",
            "--banner:js=/* Generated. See LICENSES.txt. */",
        ]
        subprocess.run(
            [modules / ".bin/esbuild", *options, f"--outfile={bundle}"],
            input=exports.read_bytes(),
            cwd=modules,
            check=True,
        )
        inputs = json.loads((modules / "inputs.json").read_text())["inputs"]
        packages |= {
            "/".join(path.split("/")[: 1 + path.startswith("@")])
            for path in inputs
            if "/" in path
        }
    shutil.copyfile(modules / "uplot/dist/uPlot.min.css", VENDOR / "uplot.css")
    licenses = []
    for name in sorted(packages):
        version = json.loads((modules / name / "package.json").read_text())["version"]
        licenses.append(
            f"== {name} {version}\n\n{(modules / name / 'LICENSE').read_text().strip()}\n"
        )
    (VENDOR / "LICENSES.txt").write_text("\n".join(licenses))


if __name__ == "__main__":
    main()
