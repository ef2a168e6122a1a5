//! Runs `tests/models`: vectors, embeddings and features, against real pgvector and Redis servers and their clients.

use crate::broker::python;
use crate::harness::nightly;
use crate::producers::{PACKAGES, pytest_in, run_pytest};
use std::path::Path;

const CLIENTS: [&str; 5] =
    ["feast[postgres]==0.68.0", "huggingface_hub==2.8.0", "langchain-postgres==0.0.19", "onnxruntime==1.32.0", "tokenizers==1.0.1"];

#[test]
fn vectors_are_those_of_pgvector() {
    run_pytest("models/test_type.py", &[]);
}

#[test]
fn vector_indexes_follow_their_relations() {
    run_pytest("models/test_index.py", &[]);
}

#[test]
fn embeddings_are_stored_and_stall_nobody() {
    run_pytest("models/test_embeddings.py", &[]);
}

#[test]
fn redis_and_pgvector_equal_the_view() {
    run_pytest("models/test_sinks.py", &[]);
}

#[test]
fn training_sets_never_see_the_future() {
    run_pytest("models/test_history.py", if nightly() { &[("LABELS", "1000000")] } else { &[] });
}

/// Downloads the model from Hugging Face.
#[test]
#[ignore = "nightly"]
fn langchain_feast_and_a_real_model_work() {
    let fixtures =
        PACKAGES.into_iter().filter(|name| ["asyncpg", "confluent", "PyMySQL", "pytest"].iter().any(|own| name.starts_with(own)));
    let home = python("models", &fixtures.chain(CLIENTS).collect::<Vec<_>>());
    for file in ["models/test_clients.py", "models/test_embeddings.py::test_the_retrieval_example_finds_an_edit"] {
        pytest_in("tests", &home, file, &[("REAL_MODEL", Path::new("1"))]);
    }
}
