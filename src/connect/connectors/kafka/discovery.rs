//! One round of a reader's questions to the brokers: which partitions exist, whether their topics
//! are still the same, and where the unassigned ones start.
//!
//! When a topic is created again, librdkafka goes on at the old offsets without an error. It learns
//! the new ID only from metadata, so a reader decodes no message that follows a metadata response
//! until a discovery has compared the IDs. Discoveries therefore have a client of their own.

use super::client::Consumer;
use super::metadata::{AclOperation, TopicMetadata};
use super::partitions::{SavedOffset, StartOffset, TIMEOUT, start_offsets};
use super::tombstones::DEFAULT_RETENTION_MS;
use super::topics::{PartitionKey, TopicNumbers};
use super::{KafkaSpec, StartupMode};
use crate::is_split_of;
use eddyline_env::spawn;
use eddyline_types::{Error, Result};
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A reader's state when the discovery starts.
pub(super) struct DiscoveryRequest {
    pub spec: Arc<KafkaSpec>,
    pub consumer: Arc<Consumer>,
    pub metadata_client: Arc<Consumer>,
    /// The shard's index, and the number of shards.
    pub shard: (u32, u32),
    pub topics: TopicNumbers,
    pub positions: BTreeMap<PartitionKey, SavedOffset>,
    pub assigned: BTreeSet<PartitionKey>,
    /// For partitions without a position.
    pub start: StartupMode,
    /// The IDs that topics have had since `consumer` was created.
    pub topic_ids: BTreeMap<String, u128>,
    /// The topics whose settings the reader has.
    pub described: BTreeSet<String>,
    /// A fetch was denied.
    pub checks_acls: bool,
}

pub(super) enum Discovery {
    Partitions(DiscoveredPartitions),
    /// A topic has another ID. The consumer's offsets and leader epochs no longer apply.
    Recreated,
}

pub(super) struct DiscoveredPartitions {
    /// The partitions of all shards, by topic.
    pub all: BTreeMap<String, Vec<i32>>,
    /// Those to assign, with their topics.
    pub found: Vec<(String, StartOffset)>,
    pub topic_ids: BTreeMap<String, u128>,
    /// Describes an assigned partition without a leader.
    pub leaderless: Option<String>,
    /// The consumer's [metadata responses](super::client::KafkaClientContext::metadata_events) that
    /// the IDs cover.
    pub metadata_events: u64,
    /// See [`TombstoneWatch::retentions`](super::tombstones::TombstoneWatch::retentions).
    pub tombstone_retentions: Vec<(String, Option<u64>)>,
}

impl DiscoveryRequest {
    pub async fn run(self) -> Result<Discovery> {
        let (spec, described) = (self.spec.clone(), self.described.clone());
        let mut discovery = self.ask_polling().await?;
        if let (Discovery::Partitions(found), true) = (&mut discovery, spec.has_deletes) {
            let topics = found.all.keys().filter(|topic| !described.contains(*topic)).cloned();
            // Reading does not wait for brokers that keep their settings to themselves.
            let topics = Vec::from_iter(topics);
            let settings = spec.connection.topic_settings(topics.clone()).await;
            let unknown = || topics.into_iter().map(|topic| (topic, Default::default())).collect();
            let retentions =
                settings.unwrap_or_else(|_| unknown()).into_iter().map(|(topic, of)| {
                    (
                        topic,
                        if of.is_known() {
                            of.tombstone_retention()
                        } else {
                            Some(DEFAULT_RETENTION_MS)
                        },
                    )
                });
            found.tombstone_retentions = retentions.collect();
        }
        Ok(discovery)
    }

    async fn ask_polling(self) -> Result<Discovery> {
        let client = self.metadata_client.clone();
        // The client reports the reasons for its errors only while it is polled.
        let polling = async {
            loop {
                let _ = client.recv().await;
            }
        };
        tokio::select! {
            biased;
            () = polling => unreachable!("the loop has no end"),
            answer = spawn::blocking(move || self.ask()) => {
                answer.map_err(|e| Error::internal(format!("a question to Kafka ended: {e}")))?
            }
        }
    }

    fn ask(mut self) -> Result<Discovery> {
        let (spec, metadata_events) =
            (self.spec.clone(), self.consumer.context().metadata_events());
        if spec.group.is_some() {
            self.commit_group_offsets();
        }
        let (client, timeout) = (self.metadata_client.client(), spec.connection.timeout(TIMEOUT));
        let metadata = spec.topics.metadata(client, timeout)?;
        if self.checks_acls {
            metadata.check_acls(client, &[AclOperation::Read], timeout)?;
        }
        let topic_ids = match metadata.ids(client, timeout) {
            Ok(ids) => ids,
            // These brokers may have no IDs. Fingerprints then identify a log.
            Err(_) if self.topic_ids.is_empty() => BTreeMap::new(),
            Err(error) => return Err(error),
        };
        if self.has_other_id(&topic_ids) {
            return Ok(Discovery::Recreated);
        }
        let mut leaderless = None;
        for (topic, partition) in &metadata.leaderless {
            let Some(key) = self.own(topic, *partition) else { continue };
            let reason = format!("partition {partition} of topic \"{topic}\" has no leader");
            if !self.assigned.contains(&key) {
                return Err(Error::unavailable(reason));
            }
            leaderless.get_or_insert(reason);
        }
        let mut found = Vec::new();
        for (topic, partitions) in &metadata.partitions {
            let starts = self.start_offsets(topic, partitions, topic_ids.get(topic).copied())?;
            found.extend(starts.into_iter().map(|start| (topic.clone(), start)));
        }
        let all = metadata.partitions;
        let partitions = DiscoveredPartitions {
            all,
            found,
            topic_ids,
            leaderless,
            metadata_events,
            tombstone_retentions: Vec::new(),
        };
        Ok(Discovery::Partitions(partitions))
    }

    /// The key of a partition that belongs to this shard.
    fn own(&mut self, topic: &str, partition: i32) -> Option<PartitionKey> {
        let split = self.spec.topics.split(topic, partition);
        is_split_of(&split, self.shard.0, self.shard.1)
            .then(|| self.topics.key(|| topic, partition))
    }

    fn has_other_id(&self, now: &BTreeMap<String, u128>) -> bool {
        let saved = self.assigned.iter().filter_map(|key| {
            Some((self.topics.topic(key), self.positions.get(key)?.fingerprints.topic_id?))
        });
        let seen = self.topic_ids.iter().map(|(topic, id)| (topic.as_str(), *id));
        seen.chain(saved).any(|(topic, before)| now.get(topic).is_some_and(|id| *id != before))
    }

    /// Of the shard's unassigned partitions among these.
    fn start_offsets(
        &mut self,
        topic: &String,
        partitions: &[i32],
        id: Option<u128>,
    ) -> Result<Vec<StartOffset>> {
        let own = Vec::from_iter(partitions.iter().filter_map(|of| self.own(topic, *of)));
        let new = own.into_iter().filter(|key| !self.assigned.contains(key));
        let wanted = Vec::from_iter(new.map(|key| (key.1, self.positions.get(&key).copied())));
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        // The consumer's own metadata may lack these partitions.
        let timeout = self.spec.connection.timeout(TIMEOUT);
        TopicMetadata::of_topics(self.consumer.client(), [topic], timeout)?;
        start_offsets(&self.consumer, &self.spec, (topic, id), &wanted, &self.start)
    }

    /// Commits offsets to the consumer group for monitoring tools. They are never read back.
    fn commit_group_offsets(&self) {
        let mut list = TopicPartitionList::new();
        for (key, saved) in &self.positions {
            let offset = Offset::Offset(saved.offset);
            if let Err(error) = list.add_partition_offset(self.topics.topic(key), key.1, offset) {
                tracing::debug!(%error, "kafka: could not commit an offset");
            }
        }
        if list.count() > 0
            && let Err(error) = self.consumer.commit(&list, CommitMode::Async)
        {
            tracing::debug!(%error, "kafka: could not commit offsets");
        }
    }
}
