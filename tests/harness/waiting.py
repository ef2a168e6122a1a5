"""Polling with a deadline."""

import time

TIMEOUT = 60


def until(probe, expected, seconds=TIMEOUT):
    """Waits until the probe gives the value, or one that the function accepts."""
    deadline = time.monotonic() + seconds
    while True:
        found = probe()
        if expected(found) if callable(expected) else found == expected:
            return found
        if time.monotonic() > deadline:
            raise AssertionError(f"found {found}, expected {expected}")
        time.sleep(0.05)
