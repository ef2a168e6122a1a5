"""The tarball, the .deb and the wheel of `cargo xtask dist`. `TESTED_PACKAGES` names their folder."""

import os
from pathlib import Path

import pytest

from harness import ROOT, require, run_program

pytestmark = pytest.mark.nightly


@pytest.mark.skipif(
    not os.environ.get("TESTED_PACKAGES"),
    reason="TESTED_PACKAGES does not name the output of cargo xtask dist",
)
def test_each_package_runs_the_tutorial():
    require("psql")
    require("dpkg-deb")
    run_program(
        Path(__file__).with_name("run.sh"), ROOT / os.environ["TESTED_PACKAGES"]
    )
