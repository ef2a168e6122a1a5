//! Tests of the front end as a whole: text in, bound statements and EXPLAIN out, over a catalog
//! that the statements themselves build.

mod errors;
mod fuzz;
mod goldens;
mod graph_invariants;
mod plans;
mod statements;

pub(crate) use graph_invariants::check_graph;

use eddyline_protocol::plan::NextIds;
use eddyline_protocol::{Catalog, Job, JobStatus};
use eddyline_sql::statement::{
    BindContext, BoundStatement, DdlStep, NoSystemTables, ParsedStatement,
};
use eddyline_types::sql_types::UnmodifiedType;
use eddyline_types::{JobId, ObjectId, Result};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A session over a catalog, with DDL applied as meta does.
pub(crate) struct PlannerFixture {
    pub catalog: Catalog,
    next: NextIds,
    next_object: u32,
    path: Vec<String>,
    settings: BTreeMap<String, String>,
}

impl PlannerFixture {
    pub(crate) fn new() -> Self {
        PlannerFixture {
            catalog: Catalog::default(),
            next: NextIds { fragment: 101, edge: 101, operator: 101, table: 101 },
            next_object: 1,
            path: vec!["public".into()],
            settings: BTreeMap::new(),
        }
    }

    pub(crate) fn with(setup: &str) -> Self {
        let mut session = PlannerFixture::new();
        session.run(setup).unwrap_or_else(|e| panic!("{e:?} in {setup}"));
        session
    }

    pub(crate) fn bind_parsed(
        &self,
        parsed: &ParsedStatement,
        types: &[Option<UnmodifiedType>],
    ) -> Result<BoundStatement> {
        let context = BindContext {
            catalog: &self.catalog,
            search_path: &self.path,
            temporary: "pg_temp_1",
            user: "root",
            database: "dev",
            settings: &self.settings,
            system: &NoSystemTables,
        };
        crate::bind(parsed, &context, types)
    }

    /// Binds a text of one statement.
    pub(crate) fn bind(&self, text: &str) -> Result<BoundStatement> {
        let parsed = eddyline_sql::parse(text)?;
        assert_eq!(parsed.len(), 1, "{text}");
        self.bind_parsed(&parsed[0], &[])
    }

    /// Binds and applies all statements of a text; gives what they were bound to.
    pub(crate) fn run(&mut self, text: &str) -> Result<Vec<BoundStatement>> {
        let mut all = Vec::new();
        for parsed in eddyline_sql::parse(text)? {
            let bound = self.bind_parsed(&parsed, &[])?;
            self.apply(&bound);
            all.push(bound);
        }
        Ok(all)
    }

    fn apply(&mut self, bound: &BoundStatement) {
        match bound {
            BoundStatement::CreateRelation(created) if !created.exists => {
                let id = ObjectId(self.next_object);
                self.next_object += 1;
                let mut relation = created.relation.clone();
                relation.id = id;
                if let Some(graph) = &created.graph {
                    let mut graph = graph.clone();
                    let first = self.next.table;
                    check_graph(&graph);
                    let known =
                        graph.renumber(id.into(), &mut self.next, |r| self.catalog.output_of(r));
                    assert!(known, "the graph reads relations that exist");
                    if let Some(table) = &mut relation.table {
                        table.0 += first - 1;
                    }
                    let job = Job {
                        id: JobId(id.0),
                        status: JobStatus::Running,
                        parallelism: 2,
                        graph: Arc::new(graph),
                        options: Default::default(),
                    };
                    self.catalog.jobs.insert(job.id, Arc::new(job));
                }
                self.catalog.relations.insert(id, Arc::new(relation));
            }
            BoundStatement::Ddl(ddl) => {
                for step in &ddl.steps {
                    match step {
                        DdlStep::Drop { relations, .. } => {
                            self.catalog.relations.retain(|id, _| !relations.contains(id));
                            self.catalog.jobs.retain(|id, _| !relations.contains(&(*id).into()));
                        }
                        DdlStep::Change(
                            eddyline_protocol::catalog::CatalogChange::CreateSchema(name),
                        ) => {
                            self.catalog.schemas.push(name.clone());
                        }
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
}
