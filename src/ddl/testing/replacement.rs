//! What `plan_replacement` decides.

use super::*;
use crate::steps::replace::plan::{ReplacementOptions, check_losses, plan_replacement};
use eddyline_protocol::LostState;
use eddyline_session::prepared::BindEnvironment;
use eddyline_sql::statement::{BoundStatement, DdlStep};

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, v int)";
const BASE: &str = "CREATE MATERIALIZED VIEW m AS SELECT id, v FROM t";
const REPLACE: &str = "CREATE OR REPLACE MATERIALIZED VIEW m AS SELECT id, v + 1 AS v FROM t";

/// Each effect as `name action [lost]`, and whether the plan needs `allow_state_loss`; or the
/// SQLSTATE.
async fn planned(setup: &[&str], statement: &str) -> Result<(String, bool), &'static str> {
    let (mut session, cluster) = session().await;
    for sql in setup {
        ok(&mut session, sql).await;
    }
    let before = cluster.catalog();
    let parsed = session.parse(statement).expect("a statement").remove(0);
    let bound = BindEnvironment::of(&session).bind(&parsed).expect("it binds");
    let BoundStatement::Ddl(ddl) = bound.as_ref() else { panic!("no DDL: {statement}") };
    let replace = ddl
        .steps
        .iter()
        .find_map(|step| if let DdlStep::Replace(replace) = step { Some(replace) } else { None });
    let options = ReplacementOptions { is_autocommit: true, ..ReplacementOptions::default() };
    let plan = plan_replacement(&session, replace.expect("a replacement"), options);
    assert!(
        Arc::ptr_eq(&before, &cluster.catalog()) && session.view.len() == 0,
        "it has no effect"
    );
    let effects = plan.map_err(|error| error.sqlstate().0)?.effects;
    let lines = effects
        .iter()
        .map(|of| format!("{} {:?} [{}]", of.name, of.action, LostState::listed(&of.lost)));
    Ok((Vec::from_iter(lines).join(", "), check_losses(&effects).is_err()))
}

#[tokio::test]
async fn dependents_are_kept_rebuilt_or_refuse_the_change() {
    let total = "CREATE MATERIALIZED VIEW total AS SELECT sum(v) FROM m";
    let view = "CREATE VIEW w AS SELECT id, v FROM t";
    let other_view = "CREATE OR REPLACE VIEW w AS SELECT id, v + 1 AS v FROM t";
    let retyped = "CREATE OR REPLACE MATERIALIZED VIEW m AS SELECT id, v::bigint AS v FROM t";
    let cases: [(&[&str], &str, Result<(&str, bool), &str>); 7] = [
        (&[TABLE, BASE], REPLACE, Ok(("m Replace []", false))),
        (&[TABLE, BASE, total], REPLACE, Ok(("m Replace [], total Keep []", false))),
        (&[TABLE, BASE, total], retyped, Ok(("m Replace [], total Rebuild []", false))),
        (
            &[TABLE, BASE, "CREATE INDEX i ON m (v)"],
            REPLACE,
            Ok(("m Replace [], i Keep []", false)),
        ),
        (
            &[TABLE, view, "CREATE MATERIALIZED VIEW inlined AS TABLE w"],
            other_view,
            Ok(("w Replace [], inlined Rebuild []", false)),
        ),
        (
            &[TABLE, BASE, "CREATE MATERIALIZED VIEW h AS SELECT * FROM history(m)"],
            retyped,
            Ok(("m Replace [], h Rebuild [the earlier versions in its history()]", true)),
        ),
        (
            &[TABLE, BASE, total],
            "CREATE OR REPLACE MATERIALIZED VIEW m AS SELECT id FROM t",
            Err("2BP01"),
        ),
    ];
    for (setup, statement, expected) in cases {
        let expected = expected.map(|(effects, is_refused)| (effects.to_owned(), is_refused));
        assert_eq!(planned(setup, statement).await, expected, "{setup:?}: {statement}");
    }
}
