//! A function on a server that speaks RisingWave's protocol for external functions, version 2, over
//! Arrow Flight.

mod grpc;

use crate::runtime::{self, Batch, BatchOutcome, FunctionRuntime};
use crate::wire;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, ListArray, RecordBatch, UInt32Array};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{nullif, take};
use arrow::datatypes::{DataType, Field, Int32Type};
use async_trait::async_trait;
use bytes::{Buf, Bytes};
use eddyline_env::clock;
use eddyline_protocol::function::Routine;
use eddyline_types::sql_types::{is_composite, sql_name};
use eddyline_types::{Error, Result};
use grpc::{GrpcChannel, GrpcError};
use prost::Message;
use std::sync::Arc;

const SERVICE: &str = "arrow.flight.protocol.FlightService";
const PROTOCOL_VERSION: u8 = 2;
/// Starts each message of an IPC stream.
const CONTINUATION: [u8; 4] = [0xff; 4];

#[derive(Clone, PartialEq, Message)]
struct FlightDescriptor {
    /// 1 for a path.
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(string, repeated, tag = "3")]
    path: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct FlightInfo {
    /// The arguments, then the results.
    #[prost(bytes = "bytes", tag = "1")]
    schema: Bytes,
    /// The number of arguments.
    #[prost(int64, tag = "4")]
    total_records: i64,
}

#[derive(Clone, PartialEq, Message)]
struct FlightData {
    #[prost(message, optional, tag = "1")]
    descriptor: Option<FlightDescriptor>,
    #[prost(bytes = "bytes", tag = "2")]
    header: Bytes,
    #[prost(bytes = "bytes", tag = "1000")]
    body: Bytes,
}

/// Flight's `Action`, and its `Result`.
#[derive(Clone, PartialEq, Message)]
struct FlightAction {
    #[prost(bytes = "bytes", tag = "1")]
    content: Bytes,
}

/// The messages of our own IPC stream.
fn split(mut stream: Bytes, descriptor: &FlightDescriptor) -> Result<Vec<FlightData>> {
    let mut messages = Vec::new();
    loop {
        stream.advance(CONTINUATION.len());
        let length = stream.get_u32_le() as usize;
        if length == 0 {
            return Ok(messages);
        }
        let header = stream.split_to(length);
        let message = arrow::ipc::root_as_message(&header)
            .map_err(|error| Error::internal(error.to_string()))?;
        let body = stream.split_to(message.bodyLength() as usize);
        messages.push(FlightData {
            descriptor: messages.is_empty().then(|| descriptor.clone()),
            header,
            body,
        });
    }
}

fn joined(messages: &[FlightData]) -> Vec<u8> {
    let mut stream = Vec::new();
    for FlightData { header, body, .. } in
        messages.iter().filter(|message| !message.header.is_empty())
    {
        [&CONTINUATION[..], &(header.len() as u32).to_le_bytes(), header, body]
            .iter()
            .for_each(|part| stream.extend_from_slice(part));
    }
    stream
}

pub(crate) struct FlightClient {
    routine: Arc<Routine>,
    url: String,
    channel: GrpcChannel,
}

fn absent(routine: &Routine, url: &str, error: GrpcError) -> Error {
    let (GrpcError::Handler(why) | GrpcError::Transport(why)) = error;
    runtime::unavailable(routine, &format!("the server {url} does not answer: {why}"))
}

fn overdue(routine: &Routine, url: &str) -> Error {
    runtime::unavailable(
        routine,
        &format!("the server {url} does not answer within {} ms", routine.definition.timeout_ms),
    )
    .with_hint("Check the server, or raise the function's option timeout.")
}

impl FlightClient {
    pub async fn connect(routine: &Arc<Routine>, url: &str) -> Result<Self> {
        let connect = async {
            let channel =
                GrpcChannel::connect(url).await.map_err(|error| absent(routine, url, error))?;
            let client = FlightClient { routine: routine.clone(), url: url.to_owned(), channel };
            client.check_version().await?;
            client.check_signature().await.map(|()| client)
        };
        clock::timeout(routine.timeout(), connect)
            .await
            .unwrap_or_else(|| Err(overdue(routine, url)))
    }

    fn descriptor(&self) -> FlightDescriptor {
        FlightDescriptor { kind: 1, path: vec![self.routine.function.body.clone()] }
    }

    fn differs(&self, how: &str) -> Error {
        runtime::while_loading(&runtime::failure(
            &self.routine,
            &format!("does not match the server {}, which {how}", self.url),
        ))
    }

    async fn check_version(&self) -> Result<()> {
        let request = [FlightAction { content: "protocol_version".into() }];
        match self.channel.call::<FlightAction>(&format!("{SERVICE}/DoAction"), &request).await {
            Ok(replies)
                if replies.first().is_some_and(|reply| reply.content[..] == [PROTOCOL_VERSION]) =>
            {
                Ok(())
            }
            Ok(_) | Err(GrpcError::Handler(_)) => {
                Err(self
                    .differs(&format!("does not speak version {PROTOCOL_VERSION} of the protocol")))
            }
            Err(error) => Err(absent(&self.routine, &self.url, error)),
        }
    }

    async fn check_signature(&self) -> Result<()> {
        let info = match self
            .channel
            .call::<FlightInfo>(&format!("{SERVICE}/GetFlightInfo"), &[self.descriptor()])
            .await
        {
            Ok(mut replies) => replies.pop().unwrap_or_default(),
            Err(GrpcError::Handler(_)) => {
                return Err(
                    self.differs(&format!("has no function \"{}\"", self.routine.function.body))
                );
            }
            Err(error) => return Err(absent(&self.routine, &self.url, error)),
        };
        let schema = wire::decode(&info.schema)
            .map_err(|_| self.differs("sends an invalid schema"))?
            .schema();
        let theirs = Vec::from_iter(schema.fields().iter().map(|field| field.data_type()));
        let (arguments, results) = theirs.split_at(theirs.len().min(info.total_records as usize));
        let (ours, result) = (&self.routine.function.arguments, self.routine.result_type());
        let has_result =
            match (results, wire::element(&result).filter(|_| self.routine.kind() == "table")) {
                ([DataType::Int32, DataType::Struct(fields), ..], Some(one))
                    if fields.len() == 1 && !is_composite(one) =>
                {
                    wire::is_compatible(fields[0].data_type(), one)
                }
                ([DataType::Int32, found, ..], Some(row)) => wire::is_compatible(found, row),
                ([found] | [found, DataType::Utf8], None) => wire::is_compatible(found, &result),
                _ => false,
            };
        if has_result
            && arguments.len() == ours.len()
            && arguments.iter().zip(ours).all(|(a, b)| wire::is_compatible(a, &b.data_type))
        {
            return Ok(());
        }
        let listed =
            |types: &[&DataType]| Vec::from_iter(types.iter().map(|of| sql_name(of))).join(", ");
        Err(self.differs(&format!(
            "takes ({}) and returns ({})",
            listed(arguments),
            listed(results)
        )))
    }

    /// An array of results for each row, from the rows of a table function. `None` if their numbers
    /// are wrong.
    fn grouped(&self, numbers: &ArrayRef, values: &ArrayRef, rows: usize) -> Option<ArrayRef> {
        let numbers = numbers.as_primitive_opt::<Int32Type>()?.values();
        let mut lengths = vec![0; rows];
        numbers
            .iter()
            .try_for_each(|row| lengths.get_mut(*row as usize).map(|length| *length += 1))?;
        let mut order = Vec::from_iter(0..numbers.len() as u32);
        order.sort_by_key(|at| numbers[*at as usize]);
        let is_single =
            wire::element(&self.routine.result_type()).is_some_and(|row| !is_composite(row));
        let values = values
            .as_struct_opt()
            .filter(|_| is_single)
            .and_then(|row| row.columns().first())
            .unwrap_or(values);
        let elements = take(values, &UInt32Array::from(order), None).ok()?;
        let element = Arc::new(Field::new_list_field(elements.data_type().clone(), true));
        Some(Arc::new(
            ListArray::try_new(element, OffsetBuffer::from_lengths(lengths), elements, None)
                .ok()?,
        ))
    }

    fn results(&self, answer: &RecordBatch, rows: usize) -> Result<BatchOutcome> {
        let (values, numbers, messages) = match (answer.columns(), self.routine.kind() == "table") {
            ([numbers, values, messages @ ..], true) => (
                self.grouped(numbers, values, rows),
                numbers.as_primitive_opt::<Int32Type>(),
                messages,
            ),
            ([values, messages @ ..], false) => {
                (Some(values.clone()).filter(|values| values.len() == rows), None, messages)
            }
            _ => (None, None, &[][..]),
        };
        let Some(mut values) = values else {
            let what =
                format!("returned {} values that do not match its {rows} rows", answer.num_rows());
            return Ok(BatchOutcome::Rejected(runtime::failure(&self.routine, &what)));
        };
        // Java servers report the failures of single rows in a further column.
        let messages = messages
            .first()
            .and_then(|messages| messages.as_string_opt::<i32>())
            .into_iter()
            .flatten();
        let row = |at: usize| numbers.map_or(at, |numbers| numbers.value(at) as usize);
        let errors = Vec::from_iter(
            messages.enumerate().filter_map(|(at, message)| Some((row(at), self.thrown(message?)))),
        );
        if !errors.is_empty() {
            let mut has_failed = vec![false; rows];
            errors.iter().for_each(|(row, _)| has_failed[*row] = true);
            values = nullif(&values, &BooleanArray::from(has_failed))?;
        }
        Ok(BatchOutcome::Rows {
            results: wire::results(&self.routine, &values, errors)?,
            is_stopped: false,
        })
    }

    fn thrown(&self, message: &str) -> Error {
        let (summary, traceback) = message.split_once(". Detail: ").unwrap_or((message, ""));
        runtime::traced_failure(&self.routine, &format!("failed: {summary}"), traceback)
    }

    async fn exchange(&self, batch: Batch<'_>) -> Result<BatchOutcome> {
        let request = match wire::encode(batch.arguments, batch.rows) {
            Ok(stream) => split(stream.into(), &self.descriptor())?,
            Err(error) => {
                return Ok(BatchOutcome::Thrown(runtime::failure(&self.routine, error.message())));
            }
        };
        match self.channel.call::<FlightData>(&format!("{SERVICE}/DoExchange"), &request).await {
            Ok(replies) => {
                let invalid = |error: Error| {
                    self.differs(&format!("sends an invalid answer: {}", error.message()))
                };
                self.results(&wire::decode(&joined(&replies)).map_err(invalid)?, batch.rows)
            }
            // A server that has lost the function fails in the same way.
            Err(GrpcError::Handler(message)) => {
                self.check_signature().await.map(|()| BatchOutcome::Thrown(self.thrown(&message)))
            }
            Err(error) => Err(absent(&self.routine, &self.url, error)),
        }
    }
}

#[async_trait]
impl FunctionRuntime for FlightClient {
    async fn call(&mut self, batch: Batch<'_>) -> Result<BatchOutcome> {
        let outcome = clock::timeout(self.routine.timeout(), self.exchange(batch)).await;
        outcome.unwrap_or_else(|| Ok(BatchOutcome::Overdue(overdue(&self.routine, &self.url))))
    }
}
