"""The console in Chromium, with accessibility checks. `CHROMIUM` can name the browser, and `CONSOLE_IMAGES` a folder for screenshots."""

import os
from pathlib import Path

import pytest

from environments import node_modules
from harness import require, run_program

pytestmark = pytest.mark.nightly


def test_pages_work_and_are_accessible(server, folder):
    require("npm")
    variables = {"CHROMIUM": require(os.environ.get("CHROMIUM", "chromium")), "NODE_PATH": node_modules("console"), "FOLDER": folder}
    run_program("node", Path(__file__).with_name("drive.js"), server.http, os.environ.get("CONSOLE_IMAGES", ""), **variables)
