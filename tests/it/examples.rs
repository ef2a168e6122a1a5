//! The examples, as their README says.

use crate::harness::TestServer;
use crate::harness::broker::KafkaBroker;
use crate::harness::installs::python;
use std::path::Path;
use std::process::Command;

#[test]
fn features_go_from_kafka_to_python() {
    let packages = [
        "asyncpg==0.32.0",
        "confluent-kafka==2.16.2",
        "pandas==3.1.2",
        "psycopg[binary]==3.3.10",
        "sqlalchemy==2.1.10",
    ];
    let python = python("feature-store", &packages);
    let broker = KafkaBroker::start();
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/feature_store/features.py");
    let output = Command::new(python.join("bin/python"))
        .arg(script)
        .envs([
            ("KAFKA", format!("127.0.0.1:{}", broker.port)),
            ("POSTGRES", server.pg.clone()),
            ("HTTP", server.http.clone()),
        ])
        .output()
        .expect("Python runs");
    let told = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{told}\n{}", String::from_utf8_lossy(&output.stderr));
    for part in ["asyncpg: {'customer'", "pandas:", "REST: {", "a little later: 10000"] {
        assert!(told.contains(part), "{told}");
    }
    assert_eq!(server.stop(), Some(0));
}
