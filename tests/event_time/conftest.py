"""The servers of `tests/producers`. `tests/it/event_time.rs` runs these tests from the folder above."""

from producers.conftest import broker, server

__all__ = ["broker", "server"]
