//! What the brokers say about topics: partitions, leaders, IDs and permissions. These calls block.

use super::client::KafkaClientContext;
use super::describe_unsafe::{DescribeRequest, TopicDescription, describe_topics};
use eddyline_types::{Error, Result, SqlState};
use rdkafka::client::Client;
use rdkafka::error::{KafkaResult, RDKafkaErrorCode};
use rdkafka::metadata::{Metadata, MetadataTopic};
use std::collections::BTreeMap;
use std::time::Duration;

/// An operation of Kafka's ACLs, with its code in the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AclOperation {
    Read = 3,
    Write = 4,
    Describe = 8,
}

/// `resource` is as in `topic "orders"`.
pub(super) fn missing_acl(operation: AclOperation, resource: std::fmt::Arguments<'_>) -> Error {
    let operation = match operation {
        AclOperation::Read => "READ",
        AclOperation::Write => "WRITE",
        AclOperation::Describe => "DESCRIBE",
    };
    let message = format!("the Kafka user lacks the ACL {operation} on {resource}");
    Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message)
}

#[derive(Debug, Default)]
pub(super) struct TopicMetadata {
    /// By topic.
    pub partitions: BTreeMap<String, Vec<i32>>,
    /// The partitions without a leader, with their topics.
    pub leaderless: Vec<(String, i32)>,
    /// The brokers that are up.
    pub brokers: Vec<i32>,
    /// The broker that has answered, unless it is known only by a bootstrap address.
    origin: Option<i32>,
}

impl TopicMetadata {
    /// Fails unless all these topics exist.
    pub fn of_topics<'a>(
        client: &Client<KafkaClientContext>,
        topics: impl IntoIterator<Item = &'a String>,
        timeout: Duration,
    ) -> Result<Self> {
        let mut all = TopicMetadata::default();
        for topic in topics {
            let answer = all.fetch(client, Some(topic), timeout)?;
            match answer.topics().iter().find(|found| found.name() == topic) {
                Some(found) if !found.partitions().is_empty() => all.add(found),
                found => return Err(unusable(topic, found)),
            }
        }
        Ok(all)
    }

    /// Without Kafka's internal topics.
    pub fn of_pattern(
        client: &Client<KafkaClientContext>,
        pattern: &regex::Regex,
        timeout: Duration,
    ) -> Result<Self> {
        let mut all = TopicMetadata::default();
        for topic in all.fetch(client, None, timeout)?.topics() {
            if !topic.name().starts_with("__") && pattern.is_match(topic.name()) {
                all.add(topic);
            }
        }
        Ok(all)
    }

    fn fetch(
        &mut self,
        client: &Client<KafkaClientContext>,
        topic: Option<&str>,
        timeout: Duration,
    ) -> Result<Metadata> {
        let answer = client
            .fetch_metadata(topic, timeout)
            .map_err(|e| client.context().unavailable("Kafka cannot be reached", &e))?;
        self.brokers = answer.brokers().iter().map(|broker| broker.id()).collect();
        self.origin = Some(answer.orig_broker_id()).filter(|id| self.brokers.contains(id));
        Ok(answer)
    }

    fn add(&mut self, topic: &MetadataTopic) {
        let (name, partitions) = (topic.name(), topic.partitions());
        let leaderless = partitions.iter().filter(|partition| partition.leader() < 0);
        self.leaderless.extend(leaderless.map(|partition| (name.to_owned(), partition.id())));
        self.partitions.insert(name.to_owned(), partitions.iter().map(|of| of.id()).collect());
    }

    fn describe(
        &self,
        client: &Client<KafkaClientContext>,
        wants_operations: bool,
        timeout: Duration,
    ) -> KafkaResult<Vec<(&str, TopicDescription)>> {
        let existing = self.partitions.iter().filter(|(_, partitions)| !partitions.is_empty());
        let topics = Vec::from_iter(existing.map(|(topic, _)| topic.as_str()));
        if topics.is_empty() {
            return Ok(Vec::new());
        }
        let request =
            DescribeRequest { topics: &topics, broker: self.origin, wants_operations, timeout };
        let described = describe_topics(client, &request)?;
        Ok(topics.into_iter().zip(described).collect())
    }

    /// The ID of each topic that has one. A topic that is created again gets another.
    pub fn ids(
        &self,
        client: &Client<KafkaClientContext>,
        timeout: Duration,
    ) -> Result<BTreeMap<String, u128>> {
        let described = self.describe(client, false, timeout).map_err(|e| {
            client.context().unavailable("could not fetch topic IDs from Kafka", &e)
        })?;
        Ok(described
            .into_iter()
            .filter_map(|(topic, of)| Some((topic.to_owned(), of.id?)))
            .collect())
    }

    /// Fails only if the brokers say that an operation is denied.
    pub fn check_acls(
        &self,
        client: &Client<KafkaClientContext>,
        needed: &[AclOperation],
        timeout: Duration,
    ) -> Result<()> {
        for (topic, described) in self.describe(client, true, timeout).unwrap_or_default() {
            let allows = |operation| described.operations.contains(&(operation as u32));
            // The topic was described, so a list without that operation is not a real one.
            let denied = needed.iter().find(|operation| !allows(**operation));
            if let Some(operation) = denied.filter(|_| allows(AclOperation::Describe)) {
                return Err(missing_acl(*operation, format_args!("topic \"{topic}\"")));
            }
        }
        Ok(())
    }
}

fn unusable(topic: &str, found: Option<&MetadataTopic>) -> Error {
    let code = found.and_then(MetadataTopic::error).map(RDKafkaErrorCode::from);
    let detail = match code {
        Some(RDKafkaErrorCode::TopicAuthorizationFailed) => {
            return missing_acl(AclOperation::Describe, format_args!("topic \"{topic}\""));
        }
        None | Some(RDKafkaErrorCode::UnknownTopicOrPartition) => "It does not exist.".to_owned(),
        Some(code) => code.to_string(),
    };
    Error::user(SqlState::UNDEFINED_OBJECT, format!("topic \"{topic}\" cannot be read"))
        .with_detail(detail)
}
