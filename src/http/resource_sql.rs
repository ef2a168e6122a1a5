//! The bodies that create and alter a resource, as SQL statements.

use crate::failure::HttpError;
use crate::query::{self, RelationName, ident, literal};
use crate::resources::ResourceKind;
use actix_web::http::StatusCode;
use eddyline_protocol::Relation;
use eddyline_types::sql_types::parse_name;
use eddyline_types::{Error, SqlState};
use serde::Deserialize;
use serde_json::{Map, Value};
use utoipa::ToSchema;

/// The definition of a new relation. The required fields depend on its kind.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Creation {
    /// Required, unless the path has it.
    #[serde(default)]
    pub(crate) name: String,
    /// Views and sinks: the SELECT.
    query: Option<String>,
    /// Sinks: the relation to read, instead of a query. Indexes and subscriptions: their relation.
    from: Option<String>,
    /// Indexes: the columns.
    key: Option<Vec<String>>,
    /// Without them, those of a connector are inferred.
    columns: Option<Vec<Column>>,
    primary_key: Option<Vec<String>>,
    /// `WITH (...)`
    #[serde(default)]
    with: Map<String, Value>,
    format: Option<String>,
    encode: Option<String>,
    #[serde(default)]
    encode_options: Map<String, Value>,
    #[serde(default)]
    options: CreationOptions,
}

#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
struct CreationOptions {
    if_not_exists: bool,
    /// Views: `false` makes a plain view.
    materialized: Option<bool>,
    /// Tables: rows are never changed or removed.
    append_only: bool,
    /// Indexes.
    unique: bool,
}

#[derive(Debug, Deserialize, serde::Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Column {
    name: String,
    #[serde(rename = "type")]
    type_name: String,
    nullable: Option<bool>,
    default: Option<String>,
}

impl Creation {
    /// The statement, and where in it the user's query begins.
    pub(crate) fn sql(
        &self,
        family: ResourceKind,
        or_replace: bool,
    ) -> Result<(String, usize), HttpError> {
        self.check_fields(family)?;
        let kind = match (family, self.options.materialized) {
            (ResourceKind::Views, None | Some(true)) => "MATERIALIZED VIEW",
            (ResourceKind::Views, Some(false)) => "VIEW",
            (ResourceKind::Tables, _) => "TABLE",
            (ResourceKind::Sources, _) => "SOURCE",
            (ResourceKind::Sinks, _) => "SINK",
            (ResourceKind::Indexes, _) if self.options.unique => "UNIQUE INDEX",
            (ResourceKind::Indexes, _) => "INDEX",
            (ResourceKind::Subscriptions, _) => "SUBSCRIPTION",
        };
        let exists = if self.options.if_not_exists { "IF NOT EXISTS " } else { "" };
        let name = RelationName::parse(&self.name);
        let mut sql =
            format!("CREATE {}{kind} {exists}", if or_replace { "OR REPLACE " } else { "" });
        if family == ResourceKind::Indexes {
            return Ok((sql + &self.index_clauses(&name)?, 0));
        }
        sql += &name.quoted();
        if family == ResourceKind::Views {
            sql += &self.connector()?;
        }
        let mut begins = 0;
        if matches!(family, ResourceKind::Sources | ResourceKind::Tables) {
            sql += &self.column_list()?;
            if self.options.append_only {
                sql += " APPEND ONLY";
            }
        }
        match (&self.query, &self.from) {
            (Some(query), None) => {
                sql += " AS ";
                begins = sql.chars().count();
                sql += query;
            }
            (None, Some(from)) => sql += &format!(" FROM {}", RelationName::parse(from).quoted()),
            (None, None) if matches!(family, ResourceKind::Sources | ResourceKind::Tables) => {}
            _ if family == ResourceKind::Subscriptions => {
                return Err(HttpError::bad_request("a subscription needs \"from\""));
            }
            _ => {
                return Err(HttpError::bad_request(format!(
                    "a {} needs \"query\"",
                    family.singular()
                )));
            }
        }
        if family != ResourceKind::Views {
            sql += &self.connector()?;
        }
        Ok((sql, begins))
    }

    fn check_fields(&self, family: ResourceKind) -> Result<(), HttpError> {
        if self.name.is_empty() {
            return Err(HttpError::bad_request(format!(
                "the {} needs a \"name\"",
                family.singular()
            )));
        }
        let unwanted = match family {
            ResourceKind::Views => self.columns.is_some() || self.from.is_some(),
            ResourceKind::Indexes | ResourceKind::Subscriptions => {
                self.columns.is_some() || self.primary_key.is_some() || self.query.is_some()
            }
            ResourceKind::Sinks => self.columns.is_some() || self.primary_key.is_some(),
            ResourceKind::Sources | ResourceKind::Tables => {
                self.query.is_some() || self.from.is_some()
            }
        };
        let has_index_fields = self.key.is_some() || self.options.unique;
        if unwanted || family != ResourceKind::Indexes && has_index_fields {
            return Err(HttpError::bad_request(format!(
                "the body has fields that {} does not have",
                family.with_article()
            ))
            .with_hint(
                "Views have name, query, with, options; indexes name, from, key; subscriptions \
                 name, from, with; sinks name, query or from, with; tables and sources name, \
                 columns, primary_key, with.",
            ));
        }
        Ok(())
    }

    /// CREATE INDEX from the index's name on.
    fn index_clauses(&self, name: &RelationName) -> Result<String, HttpError> {
        let table = self
            .from
            .as_deref()
            .map(RelationName::parse)
            .filter(|table| table.schema == name.schema);
        let needs = || {
            HttpError::bad_request(
                "an index needs \"key\", and in \"from\" a relation of its own schema",
            )
        };
        let (table, key) = table.zip(self.key.as_ref()).ok_or_else(needs)?;
        Ok(format!(
            "{} ON {} ({}){}",
            ident(&name.name),
            table.quoted(),
            idents(key),
            self.connector()?
        ))
    }

    fn column_list(&self) -> Result<String, HttpError> {
        let mut parts =
            self.columns.iter().flatten().map(Column::sql).collect::<Result<Vec<_>, _>>()?;
        parts.extend(self.primary_key.iter().map(|key| format!("PRIMARY KEY ({})", idents(key))));
        Ok(format!(" ({})", parts.join(", ")))
    }

    fn connector(&self) -> Result<String, HttpError> {
        let word = |what: &str, text: &str| {
            if text.is_empty() || !text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
                return Err(HttpError::bad_request(format!("\"{text}\" is no {what}")));
            }
            Ok(text.to_uppercase())
        };
        let mut sql = String::new();
        if !self.with.is_empty() {
            sql += &format!(" WITH ({})", options(&self.with)?);
        }
        if self.format.is_some() || self.encode.is_some() {
            let format = word("format", self.format.as_deref().unwrap_or("plain"))?;
            let encode = word("encoding", self.encode.as_deref().unwrap_or("json"))?;
            sql += &format!(" FORMAT {format} ENCODE {encode}");
        }
        if !self.encode_options.is_empty() {
            sql += &format!(" ({})", options(&self.encode_options)?);
        }
        Ok(sql)
    }
}

impl Column {
    fn sql(&self) -> Result<String, HttpError> {
        if parse_name(&self.type_name).is_none() {
            let error = Error::user(
                SqlState::UNDEFINED_OBJECT,
                format!("type \"{}\" does not exist", self.type_name),
            );
            return Err(HttpError { status: Some(StatusCode::BAD_REQUEST), ..error.into() });
        }
        let null = if self.nullable == Some(false) { " NOT NULL" } else { "" };
        let default = self.default.as_ref().map_or(String::new(), |d| format!(" DEFAULT {d}"));
        Ok(format!("{} {}{null}{default}", ident(&self.name), self.type_name))
    }
}

fn options(map: &Map<String, Value>) -> Result<String, HttpError> {
    let pairs = map.iter().map(|(name, value)| {
        // Option names are dotted words, not identifiers.
        if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '.')) {
            return Err(HttpError::bad_request(format!("\"{name}\" is not a valid option name")));
        }
        Ok(format!("{name} = {}", literal(&query::scalar_text(value).unwrap_or_default())))
    });
    pairs.collect::<Result<Vec<_>, _>>().map(|p| p.join(", "))
}

fn idents(names: &[String]) -> String {
    Vec::from_iter(names.iter().map(|name| ident(name))).join(", ")
}

/// Changes to a relation.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[schema(examples(json!({"paused": true})))]
pub(crate) struct Alteration {
    /// A new name, in the same schema.
    pub(crate) name: Option<String>,
    owner: Option<String>,
    paused: Option<bool>,
    /// Connector options to set.
    with: Map<String, Value>,
    add_columns: Vec<Column>,
    drop_columns: Vec<String>,
}

impl Alteration {
    pub(crate) fn statements(&self, relation: &Relation) -> Result<Vec<String>, HttpError> {
        if self
            .name
            .iter()
            .chain(self.add_columns.iter().map(|column| &column.name))
            .any(String::is_empty)
        {
            return Err(HttpError::bad_request("a name must not be empty"));
        }
        let mut actions = Vec::from_iter(
            self.drop_columns.iter().map(|name| format!("DROP COLUMN {}", ident(name))),
        );
        for column in &self.add_columns {
            actions.push(format!("ADD COLUMN {}", column.sql()?));
        }
        if !self.with.is_empty() {
            actions.push(format!("SET ({})", options(&self.with)?));
        }
        actions.extend(
            self.paused.map(|is_paused| if is_paused { "PAUSE" } else { "RESUME" }.to_owned()),
        );
        actions.extend(self.owner.iter().map(|owner| format!("OWNER TO {}", ident(owner))));
        actions.extend(self.name.iter().map(|name| format!("RENAME TO {}", ident(name))));
        let alter = format!(
            "ALTER {} {}.{}",
            relation.kind().name().to_uppercase(),
            ident(&relation.schema_name),
            ident(&relation.name)
        );
        Ok(actions.iter().map(|action| format!("{alter} {action}")).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn sql(family: ResourceKind, body: Value) -> Result<String, String> {
        let creation: Creation =
            query::body(body.to_string().as_bytes()).map_err(|e| e.to_string())?;
        creation.sql(family, false).map(|(sql, _)| sql).map_err(|e| e.to_string())
    }

    #[test]
    fn creations_become_statements() {
        assert_eq!(
            sql(
                ResourceKind::Views,
                json!({"name": "v", "query": "SELECT 1", "options": {"if_not_exists": true}})
            )
            .unwrap(),
            "CREATE MATERIALIZED VIEW IF NOT EXISTS \"public\".\"v\" AS SELECT 1"
        );
        let table = json!({"name": "t", "columns": [{"name": "id", "type": "bigint", "nullable": false}, {"name": "x y", "type": "numeric(10,2)"}],
            "primary_key": ["id"]});
        assert_eq!(
            sql(ResourceKind::Tables, table).unwrap(),
            "CREATE TABLE \"public\".\"t\" (\"id\" bigint NOT NULL, \"x y\" numeric(10,2), \
             PRIMARY KEY (\"id\"))"
        );
        let source = json!({"name": "s", "columns": [{"name": "id", "type": "int"}], "with": {"connector": "datagen", "fields.id.max": 5},
            "format": "plain", "encode": "json"});
        assert_eq!(
            sql(ResourceKind::Sources, source).unwrap(),
            "CREATE SOURCE \"public\".\"s\" (\"id\" int) WITH (connector = 'datagen', \
             fields.id.max = '5') FORMAT PLAIN ENCODE JSON"
        );
        assert_eq!(
            sql(
                ResourceKind::Sinks,
                json!({"name": "k", "from": "v", "with": {"connector": "blackhole"}})
            )
            .unwrap(),
            "CREATE SINK \"public\".\"k\" FROM \"public\".\"v\" WITH (connector = 'blackhole')"
        );
    }

    #[test]
    fn wrong_bodies_are_refused() {
        for (family, body, part) in [
            (ResourceKind::Views, json!({"name": "v"}), "\"query\""),
            (ResourceKind::Views, json!({"query": "SELECT 1"}), "name"),
            (
                ResourceKind::Views,
                json!({"name": "v", "query": "SELECT 1", "columns": []}),
                "does not have",
            ),
            (
                ResourceKind::Tables,
                json!({"name": "t", "columns": [{"name": "a", "type": "int); DROP TABLE x"}]}),
                "does not exist",
            ),
            (
                ResourceKind::Sources,
                json!({"name": "s", "with": {"a = 'b') --": 1}}),
                "not a valid option name",
            ),
            (ResourceKind::Sources, json!({"name": "s", "encode": "json ()"}), "no encoding"),
        ] {
            let error = sql(family, body).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
        assert_eq!(
            ResourceKind::parse("nothing").unwrap_err().status.unwrap(),
            StatusCode::NOT_FOUND
        );
    }
}
