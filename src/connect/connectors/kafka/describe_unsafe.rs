//! Asks for the IDs of topics and the client's permissions on them. The rdkafka crate has no call
//! for that.
#![allow(unsafe_code)]

use super::client::KafkaClientContext;
use rdkafka::bindings as native;
use rdkafka::client::Client;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use std::ffi::{CString, c_char, c_int};
use std::time::Duration;

/// librdkafka ends a request at its timeout. This only bounds the wait for that.
const EVENT_GRACE_MS: c_int = 1000;

#[derive(Clone, Debug)]
pub(super) struct TopicDescription {
    /// `None` before Kafka 2.8, and on some compatible brokers.
    pub id: Option<u128>,
    /// The codes of the permitted ACL operations; empty if they are unknown.
    pub operations: Vec<u32>,
}

pub(super) struct DescribeRequest<'a> {
    pub topics: &'a [&'a str],
    /// The broker to ask. By default it is the controller, which may be down.
    pub broker: Option<i32>,
    pub wants_operations: bool,
    pub timeout: Duration,
}

/// A librdkafka object, with the function that frees it.
struct Owned<T>(*mut T, unsafe extern "C" fn(*mut T));

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        if !self.0.is_null() {
            // SAFETY: the object was created for this value alone, and this is its destructor.
            unsafe { self.1(self.0) }
        }
    }
}

/// One description for each topic, in order. The names must differ. Blocks.
pub(super) fn describe_topics(
    client: &Client<KafkaClientContext>,
    request: &DescribeRequest<'_>,
) -> KafkaResult<Vec<TopicDescription>> {
    let names = request.topics.iter().map(|name| CString::new(*name));
    let names = names.collect::<Result<Vec<_>, _>>()?;
    let mut pointers = Vec::from_iter(names.iter().map(|name| name.as_ptr()));
    let timeout_ms = request.timeout.as_millis().min(3_600_000) as c_int;
    let mut reason: [c_char; 256] = [0; 256];
    let (reason, length) = (reason.as_mut_ptr(), reason.len());
    // SAFETY: the borrow keeps the client alive, and its admin calls are thread-safe. They copy the
    // names and the options, and write at most `length` bytes to `reason`. A reply that comes after
    // its queue is destroyed is discarded. The result is read while its event lives.
    unsafe {
        let client = client.native_ptr();
        let queue = Owned(native::rd_kafka_queue_new(client), native::rd_kafka_queue_destroy);
        let topics = Owned(
            native::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len()),
            native::rd_kafka_TopicCollection_destroy,
        );
        let operation = native::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS;
        let options = Owned(
            native::rd_kafka_AdminOptions_new(client, operation),
            native::rd_kafka_AdminOptions_destroy,
        );
        check(native::rd_kafka_AdminOptions_set_request_timeout(
            options.0, timeout_ms, reason, length,
        ))?;
        if let Some(broker) = request.broker {
            check(native::rd_kafka_AdminOptions_set_broker(options.0, broker, reason, length))?;
        }
        let wants = c_int::from(request.wants_operations);
        let refusal = Owned(
            native::rd_kafka_AdminOptions_set_include_authorized_operations(options.0, wants),
            native::rd_kafka_error_destroy,
        );
        check(native::rd_kafka_error_code(refusal.0))?;
        native::rd_kafka_DescribeTopics(client, topics.0, options.0, queue.0);
        let event = Owned(
            native::rd_kafka_queue_poll(queue.0, timeout_ms + EVENT_GRACE_MS),
            native::rd_kafka_event_destroy,
        );
        if event.0.is_null() {
            return Err(KafkaError::AdminOp(RDKafkaErrorCode::OperationTimedOut));
        }
        check(native::rd_kafka_event_error(event.0))?;
        let (result, mut count) = (native::rd_kafka_event_DescribeTopics_result(event.0), 0);
        let described = native::rd_kafka_DescribeTopics_result_topics(result, &mut count);
        if count != names.len() {
            return Err(KafkaError::AdminOp(RDKafkaErrorCode::Partial));
        }
        (0..count).map(|at| read(*described.add(at))).collect()
    }
}

fn check(code: native::rd_kafka_resp_err_t) -> KafkaResult<()> {
    match RDKafkaErrorCode::from(code) {
        RDKafkaErrorCode::NoError => Ok(()),
        code => Err(KafkaError::AdminOp(code)),
    }
}

/// # Safety
/// `topic` is null, or part of an event that has not been destroyed.
unsafe fn read(topic: *const native::rd_kafka_TopicDescription_t) -> KafkaResult<TopicDescription> {
    if topic.is_null() {
        return Err(KafkaError::AdminOp(RDKafkaErrorCode::Partial));
    }
    // SAFETY: the getters return parts of `topic`, and `rd_kafka_error_code` accepts null. The
    // operations are an array of `count` 32-bit values unless they are null.
    unsafe {
        check(native::rd_kafka_error_code(native::rd_kafka_TopicDescription_error(topic)))?;
        let id = native::rd_kafka_TopicDescription_topic_id(topic);
        let high = native::rd_kafka_Uuid_most_significant_bits(id) as u64;
        let low = native::rd_kafka_Uuid_least_significant_bits(id) as u64;
        let mut count = 0;
        let codes = native::rd_kafka_TopicDescription_authorized_operations(topic, &mut count);
        let operations = match codes.is_null() {
            true => Vec::new(),
            false => (0..count).map(|at| *codes.cast::<u32>().add(at)).collect(),
        };
        let id = Some(u128::from(high) << 64 | u128::from(low)).filter(|id| *id != 0);
        Ok(TopicDescription { id, operations })
    }
}
