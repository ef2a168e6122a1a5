"""Generates the reference of the Prometheus metrics.

A recorded metric is absent from a scrape until its first event, so it is read from the
code: the help text from the registry, and type and labels from the macro calls. The
metrics that `/metrics` computes for each request are read from a scrape.
"""

import re
from dataclasses import dataclass

from harness import ROOT
from manual.generated import page, table

SOURCE = "src/env/metrics.rs"
MACRO_CALL = re.compile(
    r'\b(counter|gauge|histogram)!\(\s*"(\w+)"((?:[^()]|\([^()]*\))*)\)'
)
INTRODUCTION = """# Metrics

Each node serves its own metrics at `GET /metrics` on its HTTP port, in Prometheus' text format. \
For example, `sum by (name) (rate(eddyline_job_busy_seconds_total[1m]))` gives the cores that each job keeps busy.

- Most series appear with their first event, and counters restart with the process.
- `job` and `relation` are IDs, as in [`eddy_catalog.jobs`](catalog.md#jobs). `name` is the relation's name.
- A histogram has the series `_bucket`, `_sum` and `_count`."""


@dataclass
class Metric:
    kind: str
    labels: set[str]
    description: str


def labels_of_call(arguments: str, source: str) -> set[str]:
    """Labels are written in the call, or in an array that it borrows."""
    labels = set(re.findall(r'"(\w+)"\s*=>', arguments))
    if borrowed := re.fullmatch(r",\s*&(\w+),?\s*", arguments):
        [pairs] = re.findall(rf"let {borrowed[1]} =\s*\[(.*?)\];", source, re.DOTALL)
        labels = set(re.findall(r'\("(\w+)",', pairs))
    # The endpoint adds the name that belongs to an ID.
    return labels | {"name"} if labels & {"job", "relation"} else labels


def recorded_metrics() -> dict[str, Metric]:
    registry = re.sub(r"\\\n\s*", "", (ROOT / SOURCE).read_text("utf-8"))
    descriptions = dict(
        re.findall(r'\(\s*"(eddyline_\w+)",\s*"([^"]+)",?\s*\)', registry)
    )
    metrics: dict[str, Metric] = {}
    for path in sorted((ROOT / "src").rglob("*.rs")):
        source = path.read_text("utf-8")
        for macro, name, arguments in MACRO_CALL.findall(source):
            # Sums of seconds are recorded as gauges, and exposed as counters.
            kind = "counter" if name.endswith("_total") else macro
            metric = Metric(kind, labels_of_call(arguments, source), descriptions[name])
            assert metrics.setdefault(name, metric) == metric, (
                f"{name} is recorded with different types or labels"
            )
    assert metrics.keys() == descriptions.keys(), (
        f"never recorded: {descriptions.keys() - metrics.keys()}"
    )
    return metrics


def scraped_metrics(text: str) -> dict[str, Metric]:
    """The metrics that have a sample."""
    descriptions = dict(re.findall(r"^# HELP (\w+) (.*)", text, re.MULTILINE))
    metrics = {}
    for name, kind in re.findall(r"^# TYPE (\w+) (\w+)", text, re.MULTILINE):
        series = f"{name}_count" if kind == "histogram" else name
        if samples := re.findall(rf"^{series}[{{ ].*", text, re.MULTILINE):
            metrics[name] = Metric(
                kind,
                set(re.findall(r'[{,](\w+)="', "".join(samples))),
                descriptions[name],
            )
    return metrics


def metrics_page(metrics: dict[str, Metric]) -> str:
    rows = (
        [
            f"`{name}`",
            metric.kind,
            ", ".join(f"`{label}`" for label in sorted(metric.labels)),
            metric.description,
        ]
        for name, metric in sorted(metrics.items())
    )
    return page(
        f"{SOURCE} and the /metrics endpoint",
        [INTRODUCTION, table(["Metric", "Type", "Labels", "Description"], rows)],
    )
