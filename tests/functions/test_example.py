"""`examples/fraud`."""

import subprocess

import pytest

from harness import ROOT, sql_blocks
from harness.functions import function_python


@pytest.mark.cluster_nightly
def test_the_fraud_example_flags_a_card_for_an_hour(server, tmp_path):
    model = tmp_path / "model.pickle"
    subprocess.run(
        [function_python(), ROOT / "examples/fraud/train.py", model], check=True
    )
    subprocess.run(
        [
            "psql",
            server.url,
            "-f",
            ROOT / "examples/fraud/fraud.psql",
            f"-vmodel={model}",
            "-vON_ERROR_STOP=1",
        ],
        check=True,
    )
    server.run(*sql_blocks("examples/fraud/README.md"))
    server.expect("SELECT card FROM suspicious_cards", [("2",)])
    assert server.rows(
        "SELECT count(*), count(risk), min(risk) < 0.1 FROM scored_payments"
    ) == [("5", "5", "t")]
    server.run(
        "UPDATE payments SET paid_at = now() - interval '59 minutes 59 seconds' WHERE id > 2"
    )
    server.expect(
        "SELECT id, risk < 0.1 FROM scored_payments ORDER BY id",
        [("1", "t"), ("2", "t")],
    )
    assert server.rows("SELECT card FROM suspicious_cards") == []
