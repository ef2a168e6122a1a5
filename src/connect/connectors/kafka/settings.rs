//! The settings of topics and brokers, and what they mean for a guarantee.

use super::client::{self, KafkaClientContext, create, metadata_client};
use super::sink::{KafkaSinkSpec, blocking};
use super::{CONNECT_TIMEOUT, KafkaConnection, KafkaSpec, partitions};
use crate::guarantee::PeerCheck;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::guarantee::{Caveat, Delivery};
use eddyline_types::Result;
use rdkafka::admin::{AdminClient, AdminOptions, ResourceSpecifier};
use rdkafka::consumer::Consumer as _;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Empty if the brokers do not tell.
#[derive(Clone, Debug, Default)]
pub(super) struct ResourceSettings(BTreeMap<String, String>);

impl ResourceSettings {
    pub fn is_known(&self) -> bool {
        !self.0.is_empty()
    }

    pub fn get<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        self.0.get(name)?.parse().ok()
    }

    fn cleans_up_by(&self, wanted: &str) -> bool {
        let policies = self.0.get("cleanup.policy").into_iter().flat_map(|list| list.split(','));
        policies.map(str::trim).any(|policy| policy == wanted)
    }

    pub fn is_compacted(&self) -> bool {
        self.cleans_up_by("compact")
    }

    /// Whether retention removes the last message of a key.
    fn expires_keys(&self) -> bool {
        let limits = ["retention.ms", "retention.bytes"].map(|name| self.get::<i64>(name));
        self.cleans_up_by("delete") && limits != [Some(-1); 2]
    }

    /// How long a compacted topic keeps a tombstone at least, in milliseconds.
    pub fn tombstone_retention(&self) -> Option<u64> {
        self.get("delete.retention.ms").filter(|_| self.is_compacted())
    }

    fn elects_unclean_leaders(&self) -> bool {
        self.get("unclean.leader.election.enable") == Some(true)
    }
}

impl KafkaConnection {
    pub(super) fn admin(&self) -> Result<Arc<AdminClient<KafkaClientContext>>> {
        create(self, &client::settings(self, &[])?)
    }

    /// One for each resource. Fails if the brokers do not answer.
    pub(super) async fn describe(
        &self,
        of: &[ResourceSpecifier<'_>],
    ) -> Result<Vec<ResourceSettings>> {
        if of.is_empty() {
            return Ok(Vec::new());
        }
        let admin = self.admin()?;
        let options = AdminOptions::new().request_timeout(Some(self.timeout(CONNECT_TIMEOUT)));
        let described = match admin.describe_configs(of, &options).await {
            Ok(described) => described,
            Err(error) if is_unsupported(&error) => Vec::new(),
            Err(error) => {
                return Err(admin
                    .inner()
                    .context()
                    .unavailable("could not read Kafka's settings", &error));
            }
        };
        let all = described.into_iter().map(|resource| {
            let entries = resource.into_iter().flat_map(|resource| resource.entries);
            ResourceSettings(entries.filter_map(|of| Some((of.name, of.value?))).collect())
        });
        Ok(all.chain(std::iter::repeat_with(Default::default)).take(of.len()).collect())
    }

    pub(super) async fn settings_of(&self, of: ResourceSpecifier<'_>) -> ResourceSettings {
        self.describe(&[of]).await.unwrap_or_default().pop().unwrap_or_default()
    }

    pub(super) async fn topic_settings(
        &self,
        topics: Vec<String>,
    ) -> Result<Vec<(String, ResourceSettings)>> {
        let resources = Vec::from_iter(topics.iter().map(|topic| ResourceSpecifier::Topic(topic)));
        let described = self.describe(&resources).await?;
        Ok(topics.iter().cloned().zip(described).collect())
    }
}

fn is_unsupported(error: &rdkafka::error::KafkaError) -> bool {
    error.rdkafka_error_code() == Some(rdkafka::error::RDKafkaErrorCode::UnsupportedFeature)
}

async fn source_topics(spec: &KafkaSpec) -> Result<Vec<(String, ResourceSettings)>> {
    let topics = match &spec.topics {
        super::TopicSelection::One(topic) => vec![topic.clone()],
        selection => {
            let (client, selection) = (metadata_client(&spec.connection)?, selection.clone());
            let timeout = spec.connection.timeout(partitions::TIMEOUT);
            let metadata = blocking(move || selection.metadata(client.client(), timeout)).await?;
            metadata.partitions.into_keys().collect()
        }
    };
    spec.connection.topic_settings(topics).await
}

/// A topic of an authorized source that may have lost the last message of a key.
pub async fn topic_that_expires_keys(source: &ConnectorSpec) -> Result<Option<String>> {
    let spec = KafkaSpec::parse(&crate::common::of_source(source)?.own)?;
    let mut topics = source_topics(&spec).await?.into_iter();
    Ok(topics.find(|(_, of)| !of.is_known() || of.expires_keys()).map(|(topic, _)| topic))
}

fn unknown_settings(topic: &str) -> Caveat {
    let cause = format!("the settings of topic \"{topic}\" cannot be read");
    Caveat::advice(cause, "Grant the ACL DESCRIBE_CONFIGS on the topic.")
}

const NO_UNCLEAN_ELECTIONS: &str = "Set unclean.leader.election.enable to false.";

/// A source reports each of these losses, so none weakens its guarantee.
pub(super) async fn inspect_source(peer: PeerCheck) -> Result<Vec<Caveat>> {
    let topics = source_topics(&KafkaSpec::parse(&peer.spec)?).await?;
    let unknown = topics.iter().find(|(_, of)| !of.is_known());
    let unclean = topics.iter().find(|(_, of)| of.elects_unclean_leaders()).map(|(topic, _)| {
        let cause =
            format!("an unclean election can remove messages of topic \"{topic}\" that were read");
        Caveat::advice(cause, NO_UNCLEAN_ELECTIONS)
    });
    let retentions =
        topics.iter().filter_map(|(topic, of)| Some((of.tombstone_retention()?, topic)));
    let compacted =
        retentions.min().filter(|_| peer.spec.format != "plain").map(|(millis, topic)| {
            let seconds = millis / 1000;
            let cause = format!(
                "a reader that is {seconds} s behind can miss deletes of topic \"{topic}\""
            );
            Caveat::advice(cause, "Raise delete.retention.ms above the longest outage.")
        });
    Ok(unknown
        .map(|(topic, _)| unknown_settings(topic))
        .into_iter()
        .chain(unclean)
        .chain(compacted)
        .collect())
}

pub(super) async fn inspect_sink(peer: PeerCheck) -> Result<Vec<Caveat>> {
    let KafkaSinkSpec { connection, topic, .. } = KafkaSinkSpec::parse(&peer.spec)?;
    let described = connection.describe(&[ResourceSpecifier::Topic(&topic)]).await?.pop();
    let Some(settings) = described.filter(ResourceSettings::is_known) else {
        return Ok(vec![Caveat { is_unchecked: true, ..unknown_settings(&topic) }]);
    };
    let mut caveats = Vec::new();
    if settings.elects_unclean_leaders() {
        let cause =
            format!("an unclean election can remove delivered messages from topic \"{topic}\"");
        caveats.push(Caveat::weakens(Delivery::BestEffort, cause, NO_UNCLEAN_ELECTIONS));
    }
    if settings.get("min.insync.replicas") == Some(1) {
        let cause = format!("topic \"{topic}\" acknowledges a message that only one broker has");
        caveats.push(Caveat::advice(
            cause,
            "Give it three replicas, and set min.insync.replicas to 2.",
        ));
    }
    if peer.spec.format == "upsert" && settings.expires_keys() {
        let cause = format!("retention removes the last message of a key from topic \"{topic}\"");
        caveats.push(Caveat::advice(cause, "Set cleanup.policy to compact."));
    }
    Ok(caveats)
}

/// The guarantee that client settings leave.
pub(super) fn delivery(spec: &ConnectorSpec, is_sink: bool) -> (Delivery, Option<Caveat>) {
    let option = |name: &str| spec.options.get(&format!("properties.{name}")).map(String::as_str);
    let acks = option("acks").or(option("request.required.acks"));
    match crate::guarantee::by_exactly_once(spec) {
        (Delivery::AtLeastOnce, _) if is_sink && matches!(acks, Some("0" | "1")) => {
            let cause = "a message counts as delivered before the replicas have it";
            (Delivery::BestEffort, Some(Caveat::advice(cause, "Set properties.acks to 'all'.")))
        }
        _ if !is_sink && option("isolation.level") == Some("read_uncommitted") => {
            let cause = "messages of aborted transactions are read too";
            (
                Delivery::ExactlyOnce,
                Some(Caveat::advice(cause, "Remove properties.isolation.level.")),
            )
        }
        requested => requested,
    }
}
