//! Indexes and constraints as SQL, in the form that PostgreSQL's `pg_get_indexdef` and
//! `pg_get_constraintdef` give.

use crate::catalog::{IndexDef, Relation};
use crate::constraint::{
    CheckConstraint, Deferral, ForeignKey, IndexKey, KeyPart, ReferentialAction,
};
use eddyline_types::identifier::quote_ident;

impl Relation {
    /// `schema.name`, quoted where needed.
    pub fn qualified_name(&self) -> String {
        format!("{}.{}", quote_ident(&self.schema_name), quote_ident(&self.name))
    }

    /// `a, b`.
    pub fn column_list(&self, columns: &[usize]) -> String {
        columns
            .iter()
            .map(|column| quote_ident(&self.columns[*column].name))
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// Its primary key as the index that clients expect.
    pub fn key_index(&self) -> IndexDef {
        let details = crate::constraint::IndexDetails {
            is_unique: true,
            constraint: Some(Deferral::NotDeferrable),
            ..Default::default()
        };
        IndexDef { table: self.id, columns: self.key.clone(), details }
    }
}

impl KeyPart {
    /// The column's name, or the expression.
    pub fn sql(&self, table: &Relation) -> String {
        match self {
            KeyPart::Column(column) => table.column_list(&[*column]),
            KeyPart::Expression(expr) => expr.sql.to_string(),
        }
    }
}

impl IndexKey {
    fn definition(&self, table: &Relation) -> String {
        let class =
            self.class.as_ref().map(|class| format!(" {}", quote_ident(class))).unwrap_or_default();
        let order = match (self.is_descending, self.are_nulls_first) {
            (false, false) => "",
            (false, true) => " NULLS FIRST",
            (true, true) => " DESC",
            (true, false) => " DESC NULLS LAST",
        };
        format!("{}{class}{order}", self.value.sql(table))
    }
}

impl Deferral {
    fn clause(self) -> &'static str {
        match self {
            Deferral::NotDeferrable => "",
            Deferral::InitiallyImmediate => " DEFERRABLE",
            Deferral::InitiallyDeferred => " DEFERRABLE INITIALLY DEFERRED",
        }
    }
}

fn clause(is_there: bool, text: &str) -> &str {
    if is_there { text } else { "" }
}

impl IndexDef {
    fn include_clause(&self, table: &Relation) -> String {
        clause(
            !self.details.included.is_empty(),
            &format!(" INCLUDE ({})", table.column_list(&self.details.included)),
        )
        .to_owned()
    }

    /// CREATE INDEX, whatever the search path.
    pub fn definition(&self, name: &str, table: &Relation) -> String {
        let keys: Vec<String> = self.keys().iter().map(|key| key.definition(table)).collect();
        let (unique, nulls) = (
            clause(self.details.is_unique, "UNIQUE "),
            clause(self.details.are_nulls_equal, " NULLS NOT DISTINCT"),
        );
        let predicate = self
            .details
            .predicate
            .as_ref()
            .map(|predicate| format!(" WHERE ({})", predicate.sql))
            .unwrap_or_default();
        let (name, on, include) =
            (quote_ident(name), table.qualified_name(), self.include_clause(table));
        let options = match self.details.method {
            crate::constraint::IndexMethod::Hnsw { m, ef_construction, .. } => {
                format!(" WITH (m='{m}', ef_construction='{ef_construction}')")
            }
            _ => String::new(),
        };
        let (method, keys) = (self.details.method.name(), keys.join(", "));
        format!(
            "CREATE {unique}INDEX {name} ON {on} USING {method} \
             ({keys}){include}{nulls}{options}{predicate}"
        )
    }

    /// `UNIQUE (..)`.
    pub fn constraint_definition(&self, table: &Relation) -> String {
        let (nulls, deferral) = (
            clause(self.details.are_nulls_equal, " NULLS NOT DISTINCT"),
            self.details.constraint.unwrap_or_default(),
        );
        format!(
            "UNIQUE{nulls} ({}){}{}",
            table.column_list(&self.columns),
            self.include_clause(table),
            deferral.clause()
        )
    }
}

impl CheckConstraint {
    /// `CHECK (..)`. The `pretty` form has one pair of parentheses.
    pub fn definition(&self, pretty: bool) -> String {
        let (open, close) = if pretty { ("(", ")") } else { ("((", "))") };
        format!(
            "CHECK {open}{}{close}{}",
            self.condition.sql,
            clause(self.is_unvalidated, " NOT VALID")
        )
    }
}

impl ReferentialAction {
    /// As SQL says it.
    pub fn name(self) -> &'static str {
        match self {
            ReferentialAction::NoAction => "NO ACTION",
            ReferentialAction::Restrict => "RESTRICT",
            ReferentialAction::Cascade => "CASCADE",
            ReferentialAction::SetNull => "SET NULL",
            ReferentialAction::SetDefault => "SET DEFAULT",
        }
    }
}

impl ForeignKey {
    /// `FOREIGN KEY (..) REFERENCES ..`. `is_on_path`: the parent needs no schema.
    pub fn definition(&self, child: &Relation, parent: &Relation, is_on_path: bool) -> String {
        let name = if is_on_path {
            quote_ident(&parent.name).into_owned()
        } else {
            parent.qualified_name()
        };
        let mut text = format!(
            "FOREIGN KEY ({}) REFERENCES {name}({})",
            child.column_list(&self.columns),
            parent.column_list(&self.parent_columns)
        );
        text += clause(self.is_match_full, " MATCH FULL");
        for (event, action) in [("UPDATE", self.on_update), ("DELETE", self.on_delete)] {
            text += clause(
                action != ReferentialAction::NoAction,
                &format!(" ON {event} {}", action.name()),
            );
        }
        text + self.deferral.clause() + clause(self.is_unvalidated, " NOT VALID")
    }
}
