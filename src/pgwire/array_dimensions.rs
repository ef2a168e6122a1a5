//! Array parameters with more dimensions than the statement's type for them.
//!
//! In PostgreSQL `text[]` has any number of dimensions; here they are part of the type. Such a
//! value is flattened if the statement ignores its dimensions, and refused otherwise.

use crate::encode::{WireFormat, format_of};
use crate::message::BindMessage;
use crate::parameters;
use arrow::array::{Array, ArrayRef, AsArray, ListArray};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::DataType;
use eddyline_types::client_encoding::ClientEncoding;
use eddyline_types::{Error, Result, map, sql_types};
use std::borrow::Cow;
use std::sync::Arc;

/// As in PostgreSQL.
const MAX_DIMENSIONS: usize = 6;

/// [`parameters::decode`] for arrays of any dimensions. `is_ignored` gets the number of a
/// parameter.
pub(crate) fn decode(
    bind: &BindMessage,
    oids: &[u32],
    wanted: &[DataType],
    encoding: ClientEncoding,
    is_ignored: impl Fn(usize) -> bool,
) -> Result<Vec<ArrayRef>> {
    let (mut oids, mut sent) = (Cow::Borrowed(oids), Cow::Borrowed(wanted));
    for (at, (value, wanted)) in bind.parameters.iter().zip(wanted).enumerate() {
        let Some(value) = value.as_ref().filter(|_| dimensions(wanted) > 0) else { continue };
        let format = format_of(&bind.parameter_formats, at);
        let count = sent_dimensions(value, format, oids[at]);
        if count <= dimensions(wanted) || count > MAX_DIMENSIONS {
            continue;
        }
        if !is_ignored(at + 1) {
            return Err(Error::unsupported(format!(
                "an array of {count} dimensions is not supported in parameter ${}",
                at + 1
            ))
            .with_hint(
                "The number of dimensions is part of an array's type: cast the parameter, as in \
                 $1::text[][].",
            ));
        }
        sent.to_mut()[at] = (dimensions(wanted)..count)
            .fold(wanted.clone(), |element, _| DataType::new_list(element, true));
        if matches!(format, WireFormat::Text) {
            oids.to_mut()[at] = sql_types::oid(&sent[at]);
        }
    }
    let mut values = parameters::decode(bind, &oids, &sent, encoding)?;
    if let Cow::Owned(sent) = sent {
        for (value, (sent, wanted)) in values.iter_mut().zip(sent.iter().zip(wanted)) {
            for _ in dimensions(wanted)..dimensions(sent) {
                *value = flattened(value.as_list())?;
            }
        }
    }
    Ok(values)
}

fn dimensions(of: &DataType) -> usize {
    match of {
        DataType::List(element) if map::parts(of).is_none() => 1 + dimensions(element.data_type()),
        _ => 0,
    }
}

fn sent_dimensions(value: &[u8], format: WireFormat, oid: u32) -> usize {
    match format {
        WireFormat::Text => value
            .iter()
            .filter(|byte| !byte.is_ascii_whitespace())
            .take_while(|byte| **byte == b'{')
            .count(),
        WireFormat::Binary => {
            let is_array = sql_types::from_oid(oid).is_some_and(|of| dimensions(&of) > 0);
            value
                .first_chunk()
                .filter(|_| is_array)
                .map_or(0, |count| u32::from_be_bytes(*count) as usize)
        }
    }
}

/// The one array of `outer`, without its first dimension.
fn flattened(outer: &ListArray) -> Result<ArrayRef> {
    let (field, _, elements, _) = outer.values().as_list::<i32>().clone().into_parts();
    Ok(Arc::new(ListArray::try_new(
        field,
        OffsetBuffer::from_lengths([elements.len()]),
        elements,
        None,
    )?))
}
