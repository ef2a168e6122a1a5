//! What in the database can undo a ClickHouse sink's guarantee.

use super::table::{ClickHouseTable, ClickHouseTableName, TableEngine, missing_deduplication};
use super::types::{top_level, unquoted};
use super::{ClickHouseClient, quoted};
use crate::guarantee::PeerCheck;
use eddyline_protocol::guarantee::{Caveat, Delivery};
use eddyline_types::Result;
use std::collections::BTreeSet;

/// The table after `CREATE MATERIALIZED VIEW name TO`.
fn target_of(statement: &str) -> Option<ClickHouseTableName> {
    let mut start = 0;
    let ends = top_level(statement).filter(|(_, c)| *c == ' ').map(|(at, _)| at);
    let mut words = ends.map(|end| &statement[std::mem::replace(&mut start, end + 1)..end]);
    let name = words.nth(4).filter(|word| *word == "TO").and(words.next())?;
    let (dot, _) = top_level(name).find(|(_, c)| *c == '.')?;
    Some([unquoted(&name[..dot]), unquoted(&name[dot + 1..])])
}

impl ClickHouseClient {
    /// The table that a materialized view inserts into, with its engine.
    async fn view_target(
        &self,
        view: &ClickHouseTableName,
    ) -> Result<Option<(ClickHouseTableName, TableEngine)>> {
        let Some([statement, uuid]) =
            self.describe_table("create_table_query, uuid", view).await?.pop()
        else {
            return Ok(None);
        };
        let inner = [format!(".inner_id.{uuid}"), format!(".inner.{}", view[1])];
        let names =
            target_of(&statement).into_iter().chain(inner.map(|name| [view[0].clone(), name]));
        for name in names {
            if let Some(engine) = self.engine_of(&name).await? {
                return Ok(Some((name, engine)));
            }
        }
        Ok(None)
    }

    /// The remedy if a repeated insert can add rows to a table.
    async fn doubling_remedy(&self, engine: &TableEngine) -> Result<Option<String>> {
        if engine.name == "Null" {
            return Ok(None);
        }
        if !self.spec.is_upsert {
            return missing_deduplication(self, engine, engine.blocks_per_insert(self).await?)
                .await;
        }
        let remedy = "Give it the engine ReplacingMergeTree.";
        Ok((!engine.name.ends_with("ReplacingMergeTree")).then(|| remedy.to_owned()))
    }

    /// A repeated insert also passes through the table's materialized views, and theirs.
    async fn view_caveats(&self) -> Result<Vec<Caveat>> {
        let mut open = vec![self.own_table()];
        let (mut seen, mut caveats) = (BTreeSet::new(), Vec::new());
        while let Some(table) = open.pop() {
            let pairs = "arrayJoin(arrayZip(dependencies_database, dependencies_table))";
            for view in self.describe_table(&format!("({pairs} AS pair).1, pair.2"), &table).await?
            {
                let name = &view[1];
                let Some((target, engine)) = self.view_target(&view).await? else {
                    let cause =
                        format!("the target of materialized view \"{name}\" cannot be checked");
                    caveats.push(Caveat::unchecked(
                        cause,
                        "Grant SHOW TABLES on the view and its target.",
                    ));
                    continue;
                };
                caveats.extend(self.doubling_remedy(&engine).await?.map(|remedy| {
                    let cause = format!(
                        "a retry can double rows in the target of materialized view \"{name}\""
                    );
                    Caveat::weakens(Delivery::AtLeastOnce, cause, remedy)
                }));
                open.extend(seen.insert(target.clone()).then_some(target));
            }
        }
        Ok(caveats)
    }

    /// A row with a version above the sink's hides the sink's changes of its key.
    async fn version_caveat(&self, column: &str, max_version: u64) -> Result<Option<Caveat>> {
        let (table, version) = (self.qualified(&self.spec.table), quoted(column, '`'));
        let query = format!("SELECT 1 FROM {table} WHERE {version} > {max_version} LIMIT 1");
        let response = self.send(query.into(), &[]).await?;
        Ok(match super::exception_code(&response) {
            Some(super::ACCESS_DENIED) => Some(Caveat::unchecked(
                "the versions of other writers cannot be checked",
                "Grant SELECT on the table.",
            )),
            Some(_) => return Err(self.failure(&response)),
            None => (!response.body.is_empty()).then(|| {
                Caveat::weakens(
                    Delivery::BestEffort,
                    format!("another writer has given rows a \"{column}\" above the sink's, so its changes of those keys are lost"),
                    "Delete those rows and run VERIFY SINK ... REPAIR. Load other rows with version 0.",
                )
            }),
        })
    }
}

pub(super) async fn inspect(peer: PeerCheck) -> Result<Vec<Caveat>> {
    let client = ClickHouseClient::new(&peer.spec)?;
    if !client.spec.is_upsert && client.spec.progress_table.is_none() {
        return Ok(Vec::new());
    }
    let table = ClickHouseTable::describe(&client, &peer.spec).await?;
    let own = match table.version_column() {
        _ if !client.spec.is_upsert => client.doubling_remedy(&table.engine).await?.map(|remedy| {
            let cause = "an insert can have more partitions than the table's deduplication window \
                         has blocks";
            Caveat::weakens(Delivery::AtLeastOnce, cause, remedy)
        }),
        Some(column) => client.version_caveat(column, peer.max_version).await?,
        None => Some(Caveat::advice(
            "the table has no version column, so a delayed insert can replace a newer row",
            super::table::UPSERT_ENGINE,
        )),
    };
    Ok(own.into_iter().chain(client.view_caveats().await?).collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_target_of_a_view_may_be_quoted() {
        let target = |rest: &str| {
            super::target_of(&format!("CREATE MATERIALIZED VIEW {rest} (`a` UInt8) AS SELECT"))
        };
        assert_eq!(target("d.`a TO b` TO `x.y`.`z w`"), Some(["x.y".into(), "z w".into()]));
        assert_eq!(target("d.v"), None);
    }
}
