//! The types of parameters, and of the arguments and results of functions. They have no length,
//! precision or scale.

use super::{FIRST_OID, NUMERIC, PG_BPCHAR, USER_ARRAY_OFFSET, from_oid};
use crate::ObjectId;
use crate::nested::map_leaf_types;
use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};

/// Which of the types with one storage a value or its elements have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TypeIdentity {
    /// The default type of the storage, or one that computes like it.
    #[default]
    Storage,
    /// `bpchar`, whose trailing spaces are insignificant.
    Char,
    /// An enum, a composite type or a domain. The catalog has its present definition.
    User(ObjectId),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct UnmodifiedType {
    pub storage: DataType,
    pub identity: TypeIdentity,
}

/// A type whose numbers have no declared scale.
pub fn with_any_scale(of: &DataType) -> DataType {
    map_leaf_types(of, &|leaf| if leaf.is_decimal() { NUMERIC } else { leaf.clone() })
}

impl UnmodifiedType {
    /// Drops the modifiers. Those inside a user-defined type are part of its definition.
    pub fn new(storage: &DataType, identity: TypeIdentity) -> Self {
        let storage = match identity {
            TypeIdentity::User(_) => storage.clone(),
            TypeIdentity::Storage | TypeIdentity::Char => with_any_scale(storage),
        };
        UnmodifiedType { storage, identity }
    }

    /// The type that a client has declared. A user-defined one has the storage of text until it is
    /// looked up.
    pub fn of_oid(oid: u32) -> Option<Self> {
        let Some(id) = oid.checked_sub(FIRST_OID).filter(|_| from_oid(oid).is_none()) else {
            let is_char = oid == PG_BPCHAR.oid || oid == PG_BPCHAR.array_oid;
            let identity = if is_char { TypeIdentity::Char } else { TypeIdentity::Storage };
            return Some(UnmodifiedType::new(&from_oid(oid)?, identity));
        };
        let (storage, id) = match id.checked_sub(USER_ARRAY_OFFSET) {
            Some(id) => (DataType::new_list(DataType::Utf8, true), id),
            None => (DataType::Utf8, id),
        };
        Some(UnmodifiedType { storage, identity: TypeIdentity::User(ObjectId(id)) })
    }

    /// The Arrow types in which the values travel.
    pub fn storage_of(types: &[Self]) -> Vec<DataType> {
        types.iter().map(|of| of.storage.clone()).collect()
    }
}

impl From<DataType> for UnmodifiedType {
    fn from(storage: DataType) -> Self {
        UnmodifiedType::new(&storage, TypeIdentity::Storage)
    }
}
