//! Options of views and tables, and warnings for those that have no effect.

use crate::parse::{CreateViewTree, GrantTargets, ObjectTree, PrivilegeTree, StatementTree, parse};
use crate::statement::ParsedStatement;
use eddyline_protocol::delay::FRESHNESS;
use eddyline_protocol::lag::MAY_LAG;
use eddyline_protocol::{Relation, RelationKind};
use sqlparser::ast::{FunctionSecurity, Statement};
use std::time::Duration;

const SECURITY_BARRIER: &str = "security_barrier";
const SECURITY_INVOKER: &str = "security_invoker";
pub const SEARCH_PATH: &str = "search_path";
pub const INDEX_OWNER_IGNORED: &str =
    "cannot change owner of index: change the owner of its table instead";

/// A view's WITH options, except its time zone.
#[derive(Default)]
pub struct ViewOptions {
    /// Its relations are read with the privileges of whoever reads the view.
    pub is_security_invoker: bool,
    /// Conditions of its readers see only the rows that it returns.
    pub is_security_barrier: bool,
    /// See [`super::stored_names`].
    pub search_path: Option<String>,
    pub freshness: Option<Duration>,
    /// See [`eddyline_protocol::Catalog::may_lag`].
    pub may_lag: Option<bool>,
}

/// A boolean as PostgreSQL's options spell it.
fn boolean(text: &str) -> Option<bool> {
    let text = text.to_lowercase();
    let spellings = [
        ("true", 1, true),
        ("yes", 1, true),
        ("on", 2, true),
        ("1", 1, true),
        ("false", 1, false),
        ("no", 1, false),
        ("off", 2, false),
        ("0", 1, false),
    ];
    spellings
        .into_iter()
        .find(|(word, least, _)| text.len() >= *least && word.starts_with(&text))
        .map(|(_, _, value)| value)
}

impl ViewOptions {
    fn of_tree(tree: &CreateViewTree) -> Self {
        let is_on = |name: &str| {
            !tree.materialized
                && tree.options.get(name).and_then(|text| boolean(text)) == Some(true)
        };
        ViewOptions {
            is_security_invoker: is_on(SECURITY_INVOKER),
            is_security_barrier: is_on(SECURITY_BARRIER),
            search_path: tree.options.get(SEARCH_PATH).cloned(),
            may_lag: tree
                .options
                .get(MAY_LAG)
                .filter(|_| tree.materialized)
                .and_then(|text| boolean(text)),
            freshness: tree
                .options
                .get(FRESHNESS)
                .and_then(|text| super::utility::feed::duration(FRESHNESS, text).ok()),
        }
    }

    /// Parses the options from a view's stored definition.
    pub fn of(view: &Relation) -> Self {
        if !matches!(view.kind(), RelationKind::View | RelationKind::MaterializedView) {
            return ViewOptions::default();
        }
        let text = view.definition.to_lowercase();
        if !["security_", SEARCH_PATH, FRESHNESS, MAY_LAG].iter().any(|name| text.contains(name)) {
            return ViewOptions::default();
        }
        match parse(&view.definition).unwrap_or_default().first().map(|parsed| &parsed.tree) {
            Some(StatementTree::CreateView(tree)) => ViewOptions::of_tree(tree),
            _ => ViewOptions::default(),
        }
    }
}

fn ignored_of_view(tree: &CreateViewTree) -> Vec<String> {
    let warning = |(name, value): (&String, &String)| match name.as_str() {
        SEARCH_PATH => None,
        FRESHNESS => ViewOptions::of_tree(tree)
            .freshness
            .is_none()
            .then(|| format!("option \"{name}\" is ignored: its value is not a positive duration")),
        SECURITY_BARRIER | SECURITY_INVOKER if tree.materialized => Some(format!(
            "option \"{name}\" is ignored: a materialized view is computed with its owner's \
             privileges"
        )),
        MAY_LAG if !tree.materialized => {
            Some(format!("option \"{name}\" is ignored: the view is not materialized"))
        }
        SECURITY_BARRIER | SECURITY_INVOKER | MAY_LAG => boolean(value)
            .is_none()
            .then(|| format!("option \"{name}\" is ignored: its value is not a boolean")),
        _ => Some(format!("option \"{name}\" is ignored: it has no effect on a view")),
    };
    let no_data = tree
        .has_no_data
        .then(|| "WITH NO DATA is ignored: a materialized view is always populated".to_owned());
    tree.options.iter().filter_map(warning).chain(no_data).collect()
}

impl ParsedStatement {
    /// `pg_class.reloptions` of a view.
    pub fn view_options(view: &Relation) -> Vec<String> {
        let options = ViewOptions::of(view);
        let all = [
            (SECURITY_BARRIER, options.is_security_barrier),
            (SECURITY_INVOKER, options.is_security_invoker),
        ];
        all.into_iter()
            .filter(|(_, is_on)| *is_on)
            .map(|(name, _)| format!("{name}=true"))
            .collect()
    }

    /// Whether a view was created WITH NO DATA.
    pub fn has_no_data(view: &Relation) -> bool {
        let parsed = parse(&view.definition).unwrap_or_default();
        matches!(parsed.as_slice(), [ParsedStatement { tree: StatementTree::CreateView(tree), .. }] if tree.has_no_data)
    }

    /// The `freshness` of a view.
    pub fn freshness_target(view: &Relation) -> Option<Duration> {
        ViewOptions::of(view).freshness
    }

    /// The CACHE of CREATE SEQUENCE or ALTER SEQUENCE.
    pub fn sequence_cache(&self) -> Option<i64> {
        let StatementTree::Object(tree) = &self.tree else { return None };
        match tree.as_ref() {
            ObjectTree::CreateSequence { options, .. }
            | ObjectTree::AlterSequence { options, .. } => options.cache,
            _ => None,
        }
    }

    /// A warning for each option that the statement gives without effect. Earlier releases accepted
    /// them, so they are not refused.
    ///
    /// The options of a connector are checked by the connector.
    pub fn ignored_options(&self) -> Vec<String> {
        match &self.tree {
            StatementTree::CreateView(tree) => ignored_of_view(tree),
            StatementTree::Create(tree)
                if tree.has_star && tree.without_columns.is_none() && tree.captured.is_none() =>
            {
                vec![
                    "* is ignored: it infers columns only from a connector, and only if none is \
                     declared"
                        .to_owned(),
                ]
            }
            StatementTree::Create(tree)
                if tree.kind == RelationKind::Table && tree.captured.is_none() =>
            {
                let has_connector =
                    ["connector", "connection"].iter().any(|name| tree.options.contains_key(*name));
                let ignored = tree.options.keys().filter(|_| !has_connector);
                let unlogged = tree
                    .is_unlogged
                    .then(|| "UNLOGGED is ignored: every table is durable".to_owned());
                ignored
                    .map(|name| {
                        format!(
                            "option \"{name}\" is ignored: it has no effect on a table without a \
                             connector"
                        )
                    })
                    .chain(unlogged)
                    .collect()
            }
            StatementTree::Declare { options, .. } if options.binary => {
                vec![
                    "BINARY is ignored: request the binary format through the extended query \
                     protocol"
                        .to_owned(),
                ]
            }
            StatementTree::Object(tree) => match tree.as_ref() {
                ObjectTree::Privileges(PrivilegeTree::Owner {
                    of: GrantTargets::Relations(Some(RelationKind::Index), _),
                    ..
                }) => {
                    vec![INDEX_OWNER_IGNORED.to_owned()]
                }
                ObjectTree::CreateIndex(index) => index
                    .ignored
                    .iter()
                    .map(|name| {
                        format!("option \"{name}\" is ignored: it has no effect on an index")
                    })
                    .collect(),
                _ => Vec::new(),
            },
            StatementTree::Sql(statement) => match statement.as_ref() {
                Statement::CreateFunction(create)
                    if create.security == Some(FunctionSecurity::Definer) =>
                {
                    vec![
                        "SECURITY DEFINER is ignored: a function runs with its caller's privileges"
                            .to_owned(),
                    ]
                }
                _ => Vec::new(),
            },
            _ => Vec::new(),
        }
    }
}
