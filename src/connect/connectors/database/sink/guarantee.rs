//! The settings of a database that a sink's guarantee rests on.

use super::TargetConnection;
use super::options::TargetOptions;
use crate::connectors::database::login::DatabaseDialect;
use crate::connectors::database::{field, first};
use crate::guarantee::PeerCheck;
use eddyline_protocol::guarantee::{Caveat, Delivery};
use eddyline_types::Result;

/// The sink notices a lost commit by its progress table, and stops.
fn loses_commits(setting: &str, value: &str) -> Caveat {
    let cause =
        "a crash of the database can lose commits, after which the sink must be created again";
    Caveat::advice(cause, format!("Set {setting} to {value}."))
}

pub(crate) async fn inspect(peer: PeerCheck) -> Result<Vec<Caveat>> {
    let options = TargetOptions::parse(&peer.spec)?;
    let (mut connection, dialect) = (TargetConnection::connect(&options).await?, options.dialect);
    if dialect == DatabaseDialect::MySql {
        let flushes = connection.query("SELECT @@innodb_flush_log_at_trx_commit").await?;
        let is_lazy = matches!(first(&flushes, 0), "0" | "2");
        return Ok(Vec::from_iter(
            is_lazy.then(|| loses_commits("innodb_flush_log_at_trx_commit", "1")),
        ));
    }
    let mut caveats = Vec::new();
    for table in [&options.table, &options.progress] {
        let own = format!("to_regclass({})", dialect.literal(&dialect.table(table)));
        let query = format!(
            "WITH RECURSIVE parts(id) AS (SELECT {own}::oid UNION SELECT inhrelid FROM pg_inherits JOIN parts ON inhparent = id)
             SELECT relname, relkind FROM pg_class JOIN parts ON oid = id WHERE relpersistence = 'u' AND relkind = 'r' OR relkind = 'f' LIMIT 1"
        );
        caveats.extend(connection.query(&query).await?.iter().map(|row| {
            let name = field(row, 0);
            match field(row, 1) {
                "f" => Caveat::weakens(
                    Delivery::AtLeastOnce,
                    format!(
                        "foreign table \"{name}\" does not commit together with the sink's position"
                    ),
                    "Write to its server directly.",
                ),
                _ if *table == options.progress => {
                    loses_commits(&format!("table \"{name}\""), "LOGGED")
                }
                _ => Caveat::weakens(
                    Delivery::BestEffort,
                    format!("table \"{name}\" is unlogged, so a crash of the database empties it"),
                    "Run ALTER TABLE ... SET LOGGED there.",
                ),
            }
        }));
    }
    let syncs = connection.query("SELECT current_setting('fsync')").await?;
    caveats.extend((first(&syncs, 0) == "off").then(|| loses_commits("fsync", "on")));
    Ok(caveats)
}
