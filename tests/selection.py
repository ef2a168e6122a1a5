"""The pytest plugin that selects, skips and orders the tests of one phase of `run.py`,
by the markers in `pytest.ini`.
"""

import collections

import pytest

from environments import ROOT, TESTS

# Feast's pins conflict with those of the other tests, so only the phase `models` can
# import these files.
MODEL_CLIENTS = [
    TESTS / "models/test_clients.py",
    TESTS / "models/test_hybrid_search.py",
]
# Each tier contains those before it.
TIERS = ["dev", "full", "nightly"]
# The first tier in which a test with the marker runs on a cluster.
CLUSTER_TIERS = {
    "cluster_sample": "dev",
    "cluster_full": "full",
    "cluster_nightly": "nightly",
}
MAX_CAUSE_LENGTH = 600

pytest.register_assert_rewrite("harness")


def pytest_addoption(parser):
    parser.addoption("--tier", choices=TIERS, default="dev", help="set by run.py")
    parser.addoption(
        "--phase",
        choices=["standalone", "cluster", "models"],
        default="standalone",
        help="set by run.py",
    )
    parser.addoption("--failures", help="the file to append failures to; set by run.py")
    parser.addoption(
        "--except",
        dest="exceptions",
        action="append",
        default=[],
        help="leave out a folder/, a file or a test ID",
    )


def includes(options, tier):
    return TIERS.index(options.tier) >= TIERS.index(tier)


class OtherPhaseModule(pytest.Module):
    """A file that is not imported, since this phase lacks its packages."""

    def collect(self):
        if self.config.option.phase == "standalone" and not includes(
            self.config.option, "nightly"
        ):
            pytest.skip("nightly")
        return []


def pytest_pycollect_makemodule(module_path, parent):
    if parent.config.option.phase == "models":
        is_importable = "mark.model_clients" in module_path.read_text()
    else:
        is_importable = module_path not in MODEL_CLIENTS
    return (
        None
        if is_importable
        else OtherPhaseModule.from_parent(parent, path=module_path)
    )


def is_named(item, name):
    """Unlike pytest's `--deselect`, this does not take `test_ab` for `test_a`."""
    return item.nodeid == name or item.nodeid.startswith(
        (name.rstrip("/") + "/", f"{name}::", f"{name}[")
    )


def is_selected(item, options):
    if any(is_named(item, name) for name in options.exceptions):
        return False
    if options.phase == "cluster":
        closest = next(
            (
                marker.name
                for marker in item.iter_markers()
                if marker.name in CLUSTER_TIERS
            ),
            None,
        )
        return closest and includes(options, CLUSTER_TIERS[closest])
    return options.phase == "standalone" or item.get_closest_marker("model_clients")


def pytest_collection_modifyitems(config, items):
    config.hook.pytest_deselected(
        items=[item for item in items if not is_selected(item, config.option)]
    )
    items[:] = [item for item in items if is_selected(item, config.option)]
    for item in items:
        for tier in ("full", "nightly"):
            if item.get_closest_marker(tier) and not includes(config.option, tier):
                item.add_marker(pytest.mark.skip(tier), append=False)
        if (
            item.get_closest_marker("needs_shared")
            and not (ROOT.with_name("shared") / "data/formats").is_dir()
        ):
            item.add_marker(pytest.mark.skip("needs ../shared"), append=False)
    long_files = {item.path for item in items if item.get_closest_marker("long")}
    items.sort(key=lambda item: item.path not in long_files)


def describe_failure(report):
    crash = getattr(report.longrepr, "reprcrash", None)
    cause = " ".join(str(crash or report.longrepr).split())
    return f"{report.nodeid}\n    {cause[:MAX_CAUSE_LENGTH]}\n"


def pytest_terminal_summary(terminalreporter, config):
    if config.option.failures:
        with open(config.option.failures, "a") as failures:
            for outcome in ("failed", "error"):
                reports = terminalreporter.stats.get(outcome, [])
                failures.writelines(map(describe_failure, reports))
    reports = terminalreporter.stats.get("skipped", [])
    skips = collections.Counter(
        (report.nodeid.partition("::")[0], report.longrepr[2].removeprefix("Skipped: "))
        for report in reports
    )
    for (file, reason), count in sorted(skips.items()):
        terminalreporter.write_line(f"skipped: {count} in {file} ({reason})")
