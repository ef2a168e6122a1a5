//! Checks what a sink needs of the brokers, at CREATE and after a failure.

use super::client::{
    KafkaClientContext, consumer_settings, create, metadata_client, wait_for_persistent_error,
};
use super::metadata::{AclOperation, TopicMetadata, missing_acl};
use super::settings::ResourceSettings;
use super::sink::{KafkaSinkSpec, blocking, init_transactions};
use super::{CONNECT_TIMEOUT, partitions};
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, Result, SqlState};
use rdkafka::admin::{AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::client::Client;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::Producer as _;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::time::Duration;

/// The transactional ID and consumer group of a check. Those of sinks start alike, so one prefixed
/// ACL covers them all.
const CHECK_NAME: &str = "eddyline-check";

/// With fewer brokers than these say, Kafka cannot create the topics that transactions need.
const REPLICA_SETTINGS: [&str; 2] =
    ["transaction.state.log.replication.factor", "offsets.topic.replication.factor"];
/// Kafka's default for them.
const DEFAULT_REPLICAS: usize = 3;

impl KafkaSinkSpec {
    pub(super) async fn topic_settings(&self) -> ResourceSettings {
        self.connection.settings_of(ResourceSpecifier::Topic(&self.topic)).await
    }

    /// Checks that the topic exists and that its ACLs suffice. Blocks.
    pub(super) fn check_topic(
        &self,
        client: &Client<KafkaClientContext>,
        timeout: Duration,
    ) -> Result<TopicMetadata> {
        let metadata = TopicMetadata::of_topics(client, [&self.topic], timeout)?;
        // Committing the sink's position as an offset of the topic counts as reading it.
        let needed = [AclOperation::Write, AclOperation::Read];
        metadata.check_acls(client, &needed[..1 + usize::from(self.exactly_once)], timeout)?;
        Ok(metadata)
    }

    /// The error for an ACL that transactions of this name need, if that is why one has failed.
    pub(super) fn denial(&self, name: &str, error: &KafkaError) -> Option<Error> {
        let KafkaError::Transaction(error) = error else {
            return (error.rdkafka_error_code()? == RDKafkaErrorCode::GroupAuthorizationFailed)
                .then(|| self.group_denial(name));
        };
        match error.code() {
            RDKafkaErrorCode::GroupAuthorizationFailed => Some(self.group_denial(name)),
            RDKafkaErrorCode::TransactionalIdAuthorizationFailed => {
                let prefix = &self.connection.transaction_prefix;
                let id = format_args!("transactional ID \"{prefix}{name}\"");
                Some(missing_acl(AclOperation::Write, id).with_hint(prefix_hint(prefix)))
            }
            _ => None,
        }
    }

    fn group_denial(&self, name: &str) -> Error {
        let prefix = &self.connection.group_prefix;
        missing_acl(AclOperation::Read, format_args!("group \"{prefix}{name}\""))
            .with_hint(prefix_hint(prefix))
    }

    pub(super) fn needs_key(&self) -> Error {
        let message =
            format!("topic \"{}\" is compacted, and takes no message without a key", self.topic);
        Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message)
            .with_hint("Create the sink with primary_key, or change the topic's cleanup.policy.")
    }

    /// Commits a position in a transaction that is aborted. The inner error proves nothing by
    /// itself, since another check may have fenced this one. Blocks.
    fn try_transaction(&self) -> Result<Result<()>> {
        let timeout = self.connection.timeout(partitions::TIMEOUT);
        let producer = self.producer(CHECK_NAME, None, None)?;
        if !self.exactly_once {
            return Ok(Ok(()));
        }
        init_transactions(self, CHECK_NAME, &producer, timeout)?;
        let name = format!("{}{CHECK_NAME}", self.connection.group_prefix);
        let config = consumer_settings(&self.connection, Some(&name))?;
        let consumer = create::<BaseConsumer<KafkaClientContext>>(&self.connection, &config)?;
        let group = consumer.group_metadata();
        let group = group.ok_or_else(|| Error::internal("a consumer without a group"))?;
        let mut position = TopicPartitionList::new();
        let sent = position
            .add_partition_offset(&self.topic, 0, Offset::Offset(0))
            .and_then(|()| producer.begin_transaction())
            .and_then(|()| producer.send_offsets_to_transaction(&position, &group, timeout));
        // If the abort fails, the transaction times out.
        let _ = producer.abort_transaction(CONNECT_TIMEOUT);
        let Err(error) = sent else { return Ok(Ok(())) };
        let failure =
            producer.context().unavailable("could not commit a position to Kafka", &error);
        self.denial(CHECK_NAME, &error).map_or(Ok(Err(failure)), Err)
    }

    /// A hint if there are too few brokers for transactions, and whether that is certain.
    async fn missing_replicas(&self, brokers: &[i32]) -> Option<(String, bool)> {
        let count = brokers.len();
        let all = self.connection.settings_of(ResourceSpecifier::Broker(*brokers.first()?)).await;
        let (name, replicas) = REPLICA_SETTINGS.into_iter().find_map(|name| {
            let value = all.get::<usize>(name);
            (value.unwrap_or(DEFAULT_REPLICAS) > count).then_some((name, value))
        })?;
        let value = replicas.map_or(format!("{DEFAULT_REPLICAS} by default"), |n| n.to_string());
        let hint = format!(
            "The brokers' setting {name} is {value}, and the number of brokers is {count}. Lower \
             it, or set exactly_once = 'false' for at-least-once delivery."
        );
        Some((hint, replicas.is_some()))
    }

    async fn check_transactions(&self, brokers: &[i32]) -> Result<()> {
        let spec = self.clone();
        let (error, is_certain) = match blocking(move || spec.try_transaction()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => (error, false),
            Err(error) if error.kind() == eddyline_types::ErrorKind::Unavailable => (error, true),
            Err(error) => return Err(error),
        };
        match self.missing_replicas(brokers).await {
            Some((hint, is_known)) if is_certain || is_known => Err(error.with_hint(hint)),
            _ if is_certain => Err(error),
            _ => Ok(()),
        }
    }

    async fn create_topic(&self, partitions: i32, copies: i32) -> Result<()> {
        let failed = |why: String| {
            Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("topic \"{}\" cannot be created: {why}", self.topic),
            )
        };
        let admin = self.connection.admin()?;
        let topic = NewTopic::new(&self.topic, partitions, TopicReplication::Fixed(copies));
        let options = AdminOptions::new().request_timeout(Some(self.timeout()));
        let answers =
            admin.create_topics([&topic], &options).await.map_err(|e| failed(e.to_string()))?;
        match answers.into_iter().find_map(|answer| answer.err()) {
            None | Some((_, RDKafkaErrorCode::TopicAlreadyExists)) => Ok(()),
            Some((_, code)) => Err(failed(code.to_string())),
        }
    }
}

fn prefix_hint(prefix: &str) -> String {
    format!("Grant it on the prefix \"{prefix}eddyline\", or set exactly_once = 'false'.")
}

/// Checks that the brokers respond, have the topic, and allow writes and transactions. Creates the
/// topic if requested. Returns warnings.
pub(super) async fn check_sink_connection(sink: ConnectorSpec) -> Result<Vec<String>> {
    let spec = KafkaSinkSpec::parse(&sink)?;
    spec.connection.check_token().await?;
    let client = metadata_client(&spec.connection)?;
    let ask = async {
        if let Some((partitions, copies)) = spec.create {
            spec.create_topic(partitions, copies).await?;
        }
        let (spec, client) = (spec.clone(), client.clone());
        let timeout = spec.connection.timeout(partitions::TIMEOUT);
        blocking(move || spec.check_topic(client.client(), timeout)).await
    };
    let grace_period = spec.connection.timeout(CONNECT_TIMEOUT);
    let metadata = tokio::select! {
        answer = ask => answer?,
        error = wait_for_persistent_error(&client, grace_period) => return Err(error),
    };
    spec.check_transactions(&metadata.brokers).await?;
    spec.format.encoder(&spec.topic, &[], "").await?;
    let mut options = [&sink.options, &sink.encode_options].into_iter();
    let has_key = !matches!(sink.format.as_str(), "" | "plain")
        || !sink.key.is_empty()
        || options.any(|options| options.contains_key("primary_key"));
    let lacks_key = !has_key && spec.topic_settings().await.is_compacted();
    Ok(Vec::from_iter(lacks_key.then(|| crate::with_hint(&spec.needs_key()))))
}
