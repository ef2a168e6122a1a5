//! The topics of a source, and the names of its splits: `3` with one topic, and `orders/3` with a
//! list or a pattern.

use super::client::KafkaClientContext;
use super::metadata::TopicMetadata;
use crate::options::{OptionReader, invalid, refused};
use eddyline_types::Result;
use rdkafka::client::Client;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Clone, Debug)]
pub(crate) enum TopicSelection {
    One(String),
    List(BTreeSet<String>),
    Pattern(regex::Regex),
}

impl TopicSelection {
    pub(super) fn parse(options: &mut OptionReader<'_>) -> Result<Self> {
        if let Some(pattern) = options.text("topic.pattern") {
            if options.text("topic").is_some() {
                return Err(refused("options \"topic\" and \"topic.pattern\" exclude each other"));
            }
            let whole = regex::Regex::new(pattern)
                .and_then(|_| regex::Regex::new(&format!("^(?:{pattern})$")));
            return whole.map(TopicSelection::Pattern).map_err(|_| {
                invalid("topic.pattern", pattern, "a regular expression such as 'orders-.*'")
            });
        }
        let given = options.required("topic", "the topic's name")?;
        let names = BTreeSet::from_iter(given.split(',').map(|name| name.trim().to_owned()));
        match given.contains(',') {
            true if names.contains("") => {
                Err(invalid("topic", given, "names with commas between them"))
            }
            true => Ok(TopicSelection::List(names)),
            false => Ok(TopicSelection::One(given.to_owned())),
        }
    }

    /// Blocks.
    pub(super) fn metadata(
        &self,
        client: &Client<KafkaClientContext>,
        timeout: Duration,
    ) -> Result<TopicMetadata> {
        match self {
            TopicSelection::One(topic) => TopicMetadata::of_topics(client, [topic], timeout),
            TopicSelection::List(topics) => TopicMetadata::of_topics(client, topics, timeout),
            TopicSelection::Pattern(pattern) => TopicMetadata::of_pattern(client, pattern, timeout),
        }
    }

    pub(super) fn split(&self, topic: &str, partition: i32) -> String {
        match self {
            TopicSelection::One(_) => partition.to_string(),
            // The name of a note starts with a hyphen.
            _ if crate::is_note(topic) => format!("/{topic}/{partition}"),
            _ => format!("{topic}/{partition}"),
        }
    }
}

/// A reader's number for a topic, and a partition of that.
pub(super) type PartitionKey = (usize, i32);

/// Numbers the topics of one reader.
#[derive(Clone)]
pub(super) struct TopicNumbers {
    selection: TopicSelection,
    names: Vec<String>,
    numbers: BTreeMap<String, usize>,
}

impl TopicNumbers {
    pub fn new(selection: &TopicSelection) -> Self {
        let names = if let TopicSelection::One(topic) = selection {
            vec![topic.clone()]
        } else {
            Vec::new()
        };
        TopicNumbers { selection: selection.clone(), names, numbers: BTreeMap::new() }
    }

    /// The topic's name is not needed if there is only one.
    pub fn key<'a>(&mut self, topic: impl FnOnce() -> &'a str, partition: i32) -> PartitionKey {
        if let TopicSelection::One(_) = self.selection {
            return (0, partition);
        }
        let topic = topic();
        let number = self.numbers.get(topic).copied().unwrap_or_else(|| {
            self.numbers.insert(topic.to_owned(), self.names.len());
            self.names.push(topic.to_owned());
            self.names.len() - 1
        });
        (number, partition)
    }

    pub fn of_message(&mut self, message: &impl rdkafka::Message) -> PartitionKey {
        self.key(|| message.topic(), message.partition())
    }

    pub fn of_split(&mut self, split: &str) -> Option<PartitionKey> {
        let (topic, partition) = split.rsplit_once('/').unwrap_or(("", split));
        Some(self.key(
            || topic.trim_start_matches('/'),
            partition.parse().ok().filter(|_| !crate::is_note(split))?,
        ))
    }

    pub fn topic(&self, key: &PartitionKey) -> &str {
        &self.names[key.0]
    }

    pub fn split(&self, key: &PartitionKey) -> String {
        self.selection.split(self.topic(key), key.1)
    }
}
