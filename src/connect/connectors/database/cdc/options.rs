//! The options of a source and of its tables.

use crate::connectors::database::TableName;
use crate::connectors::database::login::{DatabaseDialect, DatabaseLogin};
use crate::connectors::database::mongodb::MongoAddress;
use crate::options::{OptionReader, invalid};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::Relation;
use eddyline_protocol::cdc::{
    AUTO_SCHEMA_CHANGE, EVENTS, IDENTITY_COLUMNS, INCLUDE_TIMESTAMP, MONGODB_CDC, POSTGRES_CDC,
    REWRITE_CONVERTED, REWRITE_OF, SNAPSHOT_REQUEST, SOURCE_TABLE,
};
use eddyline_protocol::database::split_schema;
use eddyline_types::{Error, ObjectId, Result, SqlState};

/// Options that name what a source creates at the server. Missing ones are generated at CREATE.
pub(super) const SLOT: &str = "slot.name";
pub(super) const PUBLICATION: &str = "publication.name";
pub(super) const SERVER_ID: &str = "server.id";

pub(crate) enum CdcProduct {
    Postgres,
    MySql,
    MongoDb(MongoAddress),
}

/// `CREATE SOURCE .. WITH`.
pub(crate) struct CdcSourceOptions {
    pub product: CdcProduct,
    pub login: DatabaseLogin,
    /// The schema of unqualified table names.
    pub schema: String,
    pub slot: String,
    pub publication: String,
    /// We may create the publication and add tables to it.
    pub manages_publication: bool,
    pub server_id: u32,
    pub changes_schema: bool,
    pub import: Option<AutoImport>,
}

/// The upstream schema whose tables are captured as they appear.
pub(crate) struct AutoImport {
    pub schema: String,
    pub into: Option<String>,
    pub except: Vec<String>,
}

impl AutoImport {
    /// Online schema change tools name their temporary tables with an underscore.
    pub fn includes(&self, table: &String) -> bool {
        !table.starts_with('_') && !self.except.contains(table)
    }

    fn parse(options: &mut OptionReader<'_>) -> Result<Option<Self>> {
        let into = options.text("auto.import.into").map(str::to_owned);
        let except = options.text("auto.import.except");
        if options.text("auto.import.schema").is_none() && into.is_none() && except.is_none() {
            return Ok(None);
        }
        let schema = options.required("auto.import.schema", "the schema at the source")?.to_owned();
        Ok(Some(AutoImport {
            schema,
            into,
            except: except
                .unwrap_or_default()
                .split(',')
                .map(|name| name.trim().to_owned())
                .collect(),
        }))
    }
}

/// Whether a source's `auto.import.schema` would create a table of this name.
pub fn imports(source: &Relation, table: &Relation) -> bool {
    let check = || {
        let options = CdcSourceOptions::parse(source.spec()?).ok()?;
        let upstream = CdcTableOptions::parse(table.spec()?).ok()?.table(&options).ok()?;
        let import = options.import?;
        let into = import.into.as_deref().unwrap_or(split_schema(&source.schema_name).1);
        Some(
            upstream.schema == import.schema
                && import.includes(&upstream.name)
                && (split_schema(&table.schema_name).1, &table.name) == (into, &upstream.name),
        )
    };
    check().unwrap_or(false)
}

impl CdcSourceOptions {
    pub fn parse(spec: &ConnectorSpec) -> Result<Self> {
        if !matches!(
            (spec.format.as_str(), spec.encode.as_str()),
            ("" | "plain" | "debezium", "" | "json")
        ) || !spec.encode_options.is_empty()
        {
            let message = format!("connector \"{}\" reads the server's own format", spec.connector);
            return Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
                .with_hint("Leave out FORMAT and ENCODE."));
        }
        if let Some(name) = spec.options.keys().find(|name| name.starts_with("debezium.")) {
            return Err(Error::unsupported(format!(
                "option \"{name}\" is not supported: changes are read without Debezium"
            ))
            .with_hint(
                "Remove it. To skip the initial snapshot, create the table WITH (snapshot = \
                 'false').",
            ));
        }
        let mut options = OptionReader::new(&spec.options);
        let names = ["hostname", "username", "database.name"];
        let (product, login) = match spec.connector.as_str() {
            MONGODB_CDC => MongoAddress::parse(&mut options)
                .map(|(address, login)| (CdcProduct::MongoDb(address), login))?,
            POSTGRES_CDC => (
                CdcProduct::Postgres,
                DatabaseLogin::parse(&mut options, DatabaseDialect::Postgres, names)?,
            ),
            _ => (
                CdcProduct::MySql,
                DatabaseLogin::parse(&mut options, DatabaseDialect::MySql, names)?,
            ),
        };
        options.flag(eddyline_protocol::cdc::DROP_WITH_TABLES, false)?;
        if !options.flag("transactional", true)? {
            return Err(invalid(
                "transactional",
                "false",
                "'true': source transactions are always applied whole",
            ));
        }
        let mut parsed = CdcSourceOptions {
            product,
            schema: login.database.clone(),
            login,
            slot: String::new(),
            publication: String::new(),
            manages_publication: true,
            server_id: 0,
            import: AutoImport::parse(&mut options)?,
            changes_schema: options.flag(AUTO_SCHEMA_CHANGE, false)?,
        };
        if let CdcProduct::Postgres = parsed.product {
            parsed.schema = options.text("schema.name").unwrap_or("public").to_owned();
            parsed.slot = options.required(SLOT, "the name of the replication slot")?.to_owned();
            let is_allowed = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'_';
            if !(1..64).contains(&parsed.slot.len()) || !parsed.slot.bytes().all(is_allowed) {
                return Err(invalid(
                    SLOT,
                    &parsed.slot,
                    "up to 63 lower-case letters, digits and underscores",
                ));
            }
            parsed.publication =
                options.required(PUBLICATION, "the name of the publication")?.to_owned();
            if !(1..64).contains(&parsed.publication.len()) {
                return Err(invalid(PUBLICATION, &parsed.publication, "a name of up to 63 bytes"));
            }
            parsed.manages_publication = options.flag("publication.create.enable", true)?;
        } else if let CdcProduct::MySql = parsed.product {
            parsed.server_id = options
                .parse::<std::num::NonZeroU32>(SERVER_ID, "a number from 1 to 4294967295")?
                .map_or(0, u32::from);
        }
        options.finish(&format!("connector \"{}\"", spec.connector))?;
        Ok(parsed)
    }
}

/// `CREATE TABLE .. WITH .. FROM source TABLE`.
pub(super) struct CdcTableOptions {
    /// As the user wrote it.
    pub name: String,
    pub snapshot: bool,
    /// Maximum rows per snapshot chunk.
    pub batch_size: usize,
    /// Changes with every RESNAPSHOT.
    pub request: String,
    /// `None` inherits the source's setting.
    pub changes_schema: Option<bool>,
    /// The table has change events instead of rows.
    pub has_events: bool,
    /// The rows of inheritance children belong to the table.
    pub inherits: bool,
    /// The column for the commit time.
    pub timestamp: Option<String>,
    /// See [`IDENTITY_COLUMNS`].
    pub identity_columns: Option<usize>,
    /// See [`REWRITE_OF`] and [`REWRITE_CONVERTED`].
    pub rewrite_of: Option<ObjectId>,
    pub is_converted: bool,
}

impl CdcTableOptions {
    pub fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        if options.number("backfill.parallelism", 0, 1)? > 1 {
            return Err(Error::unsupported(
                "option \"backfill.parallelism\" above 1 is not supported",
            )
            .with_detail("A snapshot is read over one connection, in step with the log."));
        }
        let has_events = options.flag(EVENTS, false)?;
        let parsed = CdcTableOptions {
            has_events,
            inherits: options.flag("inherit", true)?,
            timestamp: options.text(INCLUDE_TIMESTAMP).map(str::to_owned),
            identity_columns: options.parse(IDENTITY_COLUMNS, "a position")?,
            rewrite_of: options.parse(REWRITE_OF, "the ID of a table")?.map(ObjectId),
            is_converted: options.flag(REWRITE_CONVERTED, false)?,
            name: options.required(SOURCE_TABLE, "the table at the source")?.to_owned(),
            snapshot: options.flag("snapshot", !has_events)?,
            batch_size: options.number("snapshot.batch_size", 1, 1 << 17)? as usize,
            request: options.text(SNAPSHOT_REQUEST).unwrap_or_default().to_owned(),
            changes_schema: options
                .text(AUTO_SCHEMA_CHANGE)
                .map(|_| options.flag(AUTO_SCHEMA_CHANGE, false))
                .transpose()?,
        };
        options.finish("a captured table")?;
        Ok(parsed)
    }

    /// The table at the source. Names keep their case, and need quotes only around a dot.
    pub fn table(&self, source: &CdcSourceOptions) -> Result<TableName> {
        let (mut parts, mut part, mut quote) = (Vec::new(), String::new(), None);
        let mut chars = self.name.chars().peekable();
        while let Some(c) = chars.next() {
            match quote {
                Some(open) if c == open && chars.next_if_eq(&open).is_none() => quote = None,
                None if matches!(c, '"' | '`') && part.is_empty() => quote = Some(c),
                None if c == '.' => parts.push(std::mem::take(&mut part)),
                _ => part.push(c),
            }
        }
        match (parts.as_slice(), quote) {
            ([], None) => Ok(TableName { schema: source.schema.clone(), name: part }),
            ([schema], None) => Ok(TableName { schema: schema.clone(), name: part }),
            _ => Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("\"{}\" is not the name of a table", self.name),
            )
            .with_hint(
                "Write 'schema.table', with double quotes around a name that contains a dot.",
            )),
        }
    }
}
