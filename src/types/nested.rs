//! The scalar leaves of arrays and rows.

use crate::Result;
use arrow::array::{Array, ArrayRef, AsArray, ListArray, StructArray};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, Field, FieldRef};
use std::sync::Arc;

/// Whether a test holds for a type, or for an element or field at any depth.
pub fn has_leaf(of: &DataType, test: &dyn Fn(&DataType) -> bool) -> bool {
    match of {
        _ if test(of) => true,
        DataType::List(element) => has_leaf(element.data_type(), test),
        DataType::Struct(fields) => fields.iter().any(|field| has_leaf(field.data_type(), test)),
        _ => false,
    }
}

fn retyped(field: &FieldRef, to: &DataType) -> FieldRef {
    Arc::new(Field::clone(field).with_data_type(to.clone()))
}

/// A type with other leaves.
pub fn map_leaf_types(of: &DataType, change: &dyn Fn(&DataType) -> DataType) -> DataType {
    let changed = |field: &FieldRef| retyped(field, &map_leaf_types(field.data_type(), change));
    match of {
        DataType::List(element) => DataType::List(changed(element)),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(changed).collect()),
        leaf => change(leaf),
    }
}

/// A column with other leaves. `change` does not see the elements outside a slice.
pub fn map_leaves(
    values: &ArrayRef,
    change: &dyn Fn(&ArrayRef) -> Result<ArrayRef>,
) -> Result<ArrayRef> {
    let nulls = values.nulls().cloned();
    match values.data_type() {
        DataType::List(element) => {
            let lists = values.as_list::<i32>();
            let offsets = OffsetBuffer::<i32>::from_lengths(lists.offsets().lengths());
            let elements = map_leaves(
                &lists.values().slice(lists.offsets()[0] as usize, offsets[lists.len()] as usize),
                change,
            )?;
            Ok(Arc::new(ListArray::try_new(
                retyped(element, elements.data_type()),
                offsets,
                elements,
                nulls,
            )?))
        }
        DataType::Struct(fields) if !fields.is_empty() => {
            let columns = values
                .as_struct()
                .columns()
                .iter()
                .map(|column| map_leaves(column, change))
                .collect::<Result<Vec<_>>>()?;
            let fields = fields
                .iter()
                .zip(&columns)
                .map(|(field, column)| retyped(field, column.data_type()))
                .collect();
            Ok(Arc::new(StructArray::try_new(fields, columns, nulls)?))
        }
        _ => change(values),
    }
}
