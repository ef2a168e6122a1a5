"""The Helm chart, against a private Kubernetes API server. `TESTED_KUBERNETES` can name
the folder with its programs.
"""

import os
from pathlib import Path

import pytest

from harness import free_port, program_folder, require, run_program

pytestmark = pytest.mark.nightly
PACKAGES = ("kubernetes-helm", "kubernetes-server", "kubernetes-client", "etcd")


def test_the_chart_is_valid_and_its_pods_survive_restarts():
    require("psql")
    programs = program_folder("TESTED_KUBERNETES", "kube-apiserver", *PACKAGES)
    ports = {name: free_port() for name in ("ETCD_PORT", "PEER_PORT", "API_PORT")}
    run_program(
        Path(__file__).with_name("run.sh"),
        os.environ["TESTED_PROGRAM"],
        PATH=f"{programs}:{os.environ['PATH']}",
        **ports,
    )
