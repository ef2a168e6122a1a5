import pytest

from harness import Server
from harness.functions import function_python


@pytest.fixture
def server(tmp_path):
    return Server(tmp_path / "server", EDDYLINE_PYTHON=function_python())
