//! The built-in types' entries in `pg_type`.

/// A type's entry in `pg_type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PgType {
    /// `pg_type.oid`.
    pub oid: u32,
    /// `pg_type.typarray`; 0: none.
    pub array_oid: u32,
    /// `pg_type.typlen`: bytes, -1 for variable.
    pub length: i16,
    /// `pg_type.typname`.
    pub name: &'static str,
}

macro_rules! pg_types {
    ($($(#[$doc:meta])* $constant:ident = $oid:literal, $array:literal, $length:literal, $name:literal;)*) => {
        $($(#[$doc])* pub const $constant: PgType = PgType { oid: $oid, array_oid: $array, length: $length, name: $name };)*
        /// All scalar types that a client may meet.
        pub const PG_TYPES: &[PgType] = &[$($constant),*];
    };
}

pg_types! {
    /// `boolean`
    PG_BOOL = 16, 1000, 1, "bool";
    /// `bytea`
    PG_BYTEA = 17, 1001, -1, "bytea";
    /// `"char"`
    PG_CHAR = 18, 1002, 1, "char";
    /// `name`
    PG_NAME = 19, 1003, 64, "name";
    /// `bigint`
    PG_INT8 = 20, 1016, 8, "int8";
    /// `smallint`
    PG_INT2 = 21, 1005, 2, "int2";
    /// `integer`
    PG_INT4 = 23, 1007, 4, "int4";
    /// `text`
    PG_TEXT = 25, 1009, -1, "text";
    /// `oid`
    PG_OID = 26, 1028, 4, "oid";
    /// `json`
    PG_JSON = 114, 199, -1, "json";
    /// `cidr`
    PG_CIDR = 650, 651, -1, "cidr";
    /// `inet`
    PG_INET = 869, 1041, -1, "inet";
    /// `real`
    PG_FLOAT4 = 700, 1021, 4, "float4";
    /// `double precision`
    PG_FLOAT8 = 701, 1022, 8, "float8";
    /// `unknown`
    PG_UNKNOWN = 705, 0, -2, "unknown";
    /// `character`
    PG_BPCHAR = 1042, 1014, -1, "bpchar";
    /// `character varying`
    PG_VARCHAR = 1043, 1015, -1, "varchar";
    /// `date`
    PG_DATE = 1082, 1182, 4, "date";
    /// `time`
    PG_TIME = 1083, 1183, 8, "time";
    /// `timestamp`
    PG_TIMESTAMP = 1114, 1115, 8, "timestamp";
    /// `timestamptz`
    PG_TIMESTAMPTZ = 1184, 1185, 8, "timestamptz";
    /// `interval`
    PG_INTERVAL = 1186, 1187, 16, "interval";
    /// `timetz`
    PG_TIMETZ = 1266, 1270, 12, "timetz";
    /// `numeric`
    PG_NUMERIC = 1700, 1231, -1, "numeric";
    /// `record`
    PG_RECORD = 2249, 2287, -1, "record";
    /// `uuid`
    PG_UUID = 2950, 2951, 16, "uuid";
    /// `tsvector`
    PG_TSVECTOR = 3614, 3643, -1, "tsvector";
    /// `tsquery`
    PG_TSQUERY = 3615, 3645, -1, "tsquery";
    /// `jsonb`
    PG_JSONB = 3802, 3807, -1, "jsonb";
    /// `int4range`
    PG_INT4RANGE = 3904, 3905, -1, "int4range";
    /// `numrange`
    PG_NUMRANGE = 3906, 3907, -1, "numrange";
    /// `tsrange`
    PG_TSRANGE = 3908, 3909, -1, "tsrange";
    /// `tstzrange`
    PG_TSTZRANGE = 3910, 3911, -1, "tstzrange";
    /// `daterange`
    PG_DATERANGE = 3912, 3913, -1, "daterange";
    /// `int8range`
    PG_INT8RANGE = 3926, 3927, -1, "int8range";
    /// `vector`. In PostgreSQL an extension's type has no fixed number, so clients look it up by
    /// name.
    PG_VECTOR = 14_500, 14_501, -1, "vector";
    /// `halfvec`
    PG_HALFVEC = 14_502, 14_503, -1, "halfvec";
}
