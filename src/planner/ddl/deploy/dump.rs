//! SHOW DEFINITIONS: a database as statements. Each credential is a variable, as psql writes them.

use super::definition::option_value;
use super::{DefinitionReader, MigrationPhase, ObjectDefinition, literal, tokens};
use eddyline_protocol::catalog::{DEFAULT_SCHEMA, REQUESTS_SCHEMA, TEMPORARY, secret_name};
use eddyline_protocol::connector::options;
use eddyline_protocol::privileges::{
    Acl, DefaultPrivilegeKind, PUBLIC_ROLE, Privilege, PrivilegeObject,
};
use eddyline_protocol::role::ROOT;
use eddyline_protocol::{Catalog, Relation};
use eddyline_sql::bind::stored_names::edited;
use eddyline_sql::redaction::{mentions_credentials, mentions_models, redacted_with};
use eddyline_types::Result;
use eddyline_types::identifier::quote_ident;
use std::collections::BTreeSet;

/// Whether an option's value must not be shown. A secret's value has an empty name.
pub(super) fn is_credential(name: &str, value: &str) -> bool {
    name.is_empty() || secret_name(value).is_none() && options::redacted(name, value) != value
}

struct DumpWriter<'a> {
    catalog: &'a Catalog,
    /// Those that owners and grants name.
    roles: BTreeSet<String>,
    variables: BTreeSet<String>,
    definitions: Vec<String>,
    links: Vec<String>,
    attributes: Vec<String>,
}

impl DumpWriter<'_> {
    fn variable(&mut self, object: &ObjectDefinition, option: &str) -> String {
        let text = format!("{} {option}", object.name.trim_start_matches("public."));
        let mut name = text
            .split(|c: char| !c.is_alphanumeric())
            .filter(|word| !word.is_empty())
            .collect::<Vec<_>>()
            .join("_");
        while !self.variables.insert(name.clone()) {
            name.push('_');
        }
        format!(":'{name}'")
    }

    fn role(&mut self, name: &str) -> String {
        self.roles.extend((name != PUBLIC_ROLE && name != ROOT).then(|| name.to_owned()));
        quote_ident(name).into()
    }

    fn grants(&mut self, prefix: &str, on: &str, acl: &Acl, is_public_by_default: bool) {
        self.attributes.extend(
            is_public_by_default.then(|| format!("{prefix}REVOKE ALL ON {on} FROM public")),
        );
        for (role, privileges) in acl.given.iter().filter(|(_, privileges)| !privileges.is_empty())
        {
            let role = self.role(role);
            let names: Vec<_> = privileges.iter().map(|privilege| privilege.name()).collect();
            self.attributes.push(format!("{prefix}GRANT {} ON {on} TO {role}", names.join(", ")));
        }
    }

    fn privileges(&mut self, reference: &str, object: &PrivilegeObject) {
        let catalog = self.catalog;
        if let Some(owner) = catalog
            .owner_of(object)
            .filter(|owner| *owner != ROOT && catalog.roles.contains_key(*owner))
        {
            let owner = self.role(owner);
            self.attributes.push(format!("ALTER {reference} OWNER TO {owner}"));
        }
        if let Some(acl) = catalog.grants.get(object) {
            self.grants(
                "",
                reference,
                acl,
                reference.starts_with("FUNCTION ") || reference == "SCHEMA public",
            );
        }
    }

    fn comments(&mut self, object: &ObjectDefinition, relation: &Relation) {
        let columns = relation.columns.iter().map(|of| {
            (
                format!("COLUMN {}.{}", object.name, quote_ident(&of.name)),
                (relation.id, Some(of.name.clone())),
            )
        });
        let constraints =
            object.constraints.keys().chain(object.foreign_keys.keys()).filter_map(|name| {
                let key = self.catalog.constraint_comment_key(
                    relation,
                    &name.trim_matches('"').replace("\"\"", "\""),
                )?;
                Some((format!("CONSTRAINT {name} ON {}", object.name), key))
            });
        for (on, key) in [(object.reference(), (relation.id, None))]
            .into_iter()
            .chain(columns)
            .chain(constraints)
        {
            self.attributes.extend(
                self.catalog
                    .comments
                    .get(&key)
                    .map(|text| format!("COMMENT ON {on} IS {}", literal(text))),
            );
        }
    }

    /// Puts a variable for each constant with a credential.
    fn without_credentials(
        &mut self,
        object: &ObjectDefinition,
        prefix: &str,
        text: &str,
    ) -> String {
        if !mentions_credentials(text) {
            return text.to_owned();
        }
        let text = format!("{prefix}{text}");
        let redacted = redacted_with(&text, true);
        let hidden = tokens(&redacted)
            .into_iter()
            .zip(tokens(&text))
            .filter(|((shown, _), (stored, _))| shown != stored);
        let name = if mentions_models(&text) { "model" } else { "url" };
        let edits = hidden.map(|((_, bytes), _)| (bytes, self.variable(object, name))).collect();
        edited(&redacted, edits).unwrap_or_else(|| redacted.into_owned()).split_off(prefix.len())
    }

    fn add(&mut self, mut object: ObjectDefinition, id: &PrivilegeObject) {
        let prefix = if object.kind == "function" { "CREATE " } else { "" };
        object.body = self.without_credentials(&object, prefix, &object.body);
        let mut columns = std::mem::take(&mut object.columns);
        let mut constraints = std::mem::take(&mut object.constraints);
        let clauses = columns.iter_mut().flat_map(|of| [&mut of.default, &mut of.generation]);
        for text in clauses.chain(constraints.values_mut()) {
            *text = self.without_credentials(&object, "", text);
        }
        (object.columns, object.constraints) = (columns, constraints);
        let mut value = |name: &str, value: &str| {
            if is_credential(name, value) {
                self.variable(&object, name)
            } else {
                option_value(value)
            }
        };
        let statement = object.statement_with("CREATE", &mut value);
        self.definitions.push(statement);
        self.links.extend(
            object
                .creation()
                .into_iter()
                .filter(|step| step.phase == MigrationPhase::Link)
                .map(|step| step.sql),
        );
        object.relation.iter().for_each(|relation| self.comments(&object, relation));
        if object.kind != "index" {
            self.privileges(&object.reference(), id);
        }
    }

    fn default_privileges(&mut self) {
        for (of, acl) in &self.catalog.default_privileges {
            let schema = of
                .schema
                .as_ref()
                .map(|schema| format!("IN SCHEMA {} ", quote_ident(schema)))
                .unwrap_or_default();
            let prefix =
                format!("ALTER DEFAULT PRIVILEGES FOR ROLE {} {schema}", self.role(&of.owner));
            let on = match of.kind {
                DefaultPrivilegeKind::Tables => "TABLES",
                DefaultPrivilegeKind::Sequences => "SEQUENCES",
                DefaultPrivilegeKind::Functions => "FUNCTIONS",
            };
            self.grants(&prefix, on, acl, of.initial_acl() != Acl::default());
        }
    }
}

impl DefinitionReader<'_> {
    /// The statements that create the schemas, secrets and connections that a user may use, and all
    /// that is in those schemas.
    pub fn dump(&self, user: &str) -> Result<Vec<String>> {
        let catalog = self.catalog;
        let may_use =
            |object: &PrivilegeObject| catalog.has_privilege(user, Privilege::Usage, object);
        let mut writer = DumpWriter {
            catalog,
            roles: BTreeSet::new(),
            variables: BTreeSet::new(),
            definitions: Vec::new(),
            links: Vec::new(),
            attributes: Vec::new(),
        };
        let mut schemas: BTreeSet<&str> =
            catalog.schemas.iter().map(String::as_str).chain([DEFAULT_SCHEMA]).collect();
        schemas.retain(|name| {
            *name != REQUESTS_SCHEMA
                && !name.starts_with(TEMPORARY)
                && may_use(&PrivilegeObject::Schema((*name).into()))
        });
        let database = catalog.database_object(self.database);
        if let Some(acl) = catalog.grants.get(&database).filter(|_| catalog.owns(user, &database)) {
            writer.grants("", "DATABASE current_catalog", acl, true);
        }
        for name in &schemas {
            let reference = format!("SCHEMA {}", quote_ident(name));
            writer
                .definitions
                .extend((*name != DEFAULT_SCHEMA).then(|| format!("CREATE {reference}")));
            writer.privileges(&reference, &PrivilegeObject::Schema((*name).into()));
        }
        let secrets = catalog.secrets.keys().map(|name| {
            (ObjectDefinition::secret(name, String::new()), PrivilegeObject::Secret(name.clone()))
        });
        let connections = catalog.connections.iter().map(|(name, of)| {
            (
                ObjectDefinition::connection(name, &of.options),
                PrivilegeObject::Connection(name.clone()),
            )
        });
        secrets
            .chain(connections)
            .filter(|(_, id)| may_use(id))
            .for_each(|(object, id)| writer.add(object, &id));
        for relation in self
            .relations()
            .iter()
            .filter(|relation| schemas.contains(relation.schema_name.as_str()))
        {
            writer.add(self.definition(relation)?, &PrivilegeObject::Relation(relation.id));
        }
        writer.default_privileges();
        let settings =
            ["SET search_path = public", "SET timezone = 'UTC'"].map(String::from).to_vec();
        let roles = writer
            .roles
            .iter()
            .map(|name| format!("CREATE ROLE IF NOT EXISTS {}", quote_ident(name)))
            .collect();
        Ok([settings, roles, writer.definitions, writer.links, writer.attributes].concat())
    }
}
