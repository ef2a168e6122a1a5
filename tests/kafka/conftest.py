"""Tests against Apache Kafka."""

import pytest

from harness import start_for_fixture
from harness.apache_kafka import ApacheKafka


@pytest.fixture(scope="module")
def kafka(request):
    return start_for_fixture(request, ApacheKafka)
