"""Trains a model on synthetic payments, and writes it to the given file."""

import pickle
import sys
from pathlib import Path

import numpy
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler


def main() -> None:
    random = numpy.random.default_rng(1)
    is_fraud = random.random(5000) < 0.1
    # A stolen card pays more, more often, and in more countries.
    amount = random.lognormal(numpy.where(is_fraud, 5.0, 3.5), 0.8)
    payments = 1 + random.poisson(numpy.where(is_fraud, 4.0, 0.5))
    countries = 1 + random.binomial(payments - 1, numpy.where(is_fraud, 0.5, 0.02))
    features = numpy.column_stack([amount, payments, amount * payments, countries])
    model = make_pipeline(StandardScaler(), LogisticRegression()).fit(
        features, is_fraud
    )
    Path(sys.argv[1]).write_bytes(pickle.dumps(model))


if __name__ == "__main__":
    main()
