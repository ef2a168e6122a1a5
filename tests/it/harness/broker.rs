//! A real Kafka broker: `noida-db` from PyPI, installed once beside the build's files.
//! `EDDYLINE_KAFKA` names another program that takes its arguments.

use super::installs::python;
use super::ports::free_port;
use rdkafka::Message;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const BROKER: &str = "noida-db==0.2.3";

fn program() -> PathBuf {
    if let Some(given) = std::env::var_os("EDDYLINE_KAFKA") {
        return given.into();
    }
    // The launcher in `bin` would start the broker as a child, which survives a kill of the
    // launcher.
    let home = python(BROKER, &[BROKER]);
    let versions = std::fs::read_dir(home.join("lib")).expect("the environment has packages");
    let mut programs =
        versions.flatten().map(|python| python.path().join("site-packages/noida_db/noida-db"));
    programs.find(|program| program.exists()).expect("the package has the broker")
}

pub struct KafkaBroker {
    child: Child,
    pub port: u16,
    /// The `compression.type` of produced messages.
    pub compression: &'static str,
    program: PathBuf,
    data: tempfile::TempDir,
}

fn launch(program: &Path, port: u16, data: &Path) -> Child {
    let mut command = Command::new(program);
    command
        .args(["start", "--only", "kafka", "--kafka-port", &port.to_string(), "--data-dir"])
        .arg(data);
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the broker starts")
}

impl KafkaBroker {
    pub fn start() -> KafkaBroker {
        let program = program();
        let port = free_port();
        let data = tempfile::tempdir().expect("a directory");
        KafkaBroker {
            child: launch(&program, port, data.path()),
            port,
            compression: "none",
            program,
            data,
        }
    }

    /// Stops the broker with SIGTERM and restarts it on its data.
    pub fn restart(&mut self) {
        let done =
            Command::new("kill").arg(self.child.id().to_string()).status().expect("kill runs");
        assert!(done.success() && self.child.wait().is_ok(), "the broker ends");
        self.child = launch(&self.program, self.port, self.data.path());
    }

    pub fn config(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", format!("127.0.0.1:{}", self.port))
            .set("linger.ms", "5")
            .set("acks", "all");
        config
    }

    pub fn admin(&self) -> AdminClient<DefaultClientContext> {
        self.config().create().expect("a client")
    }

    pub async fn create_topic(&self, name: &str) {
        self.create_topic_of(name, 3).await;
    }

    pub async fn create_topic_of(&self, name: &str, partitions: i32) {
        let topic = NewTopic::new(name, partitions, TopicReplication::Fixed(1));
        for attempt in 0.. {
            match self.admin().create_topics([&topic], &AdminOptions::new()).await {
                Ok(results) if results.iter().all(Result::is_ok) => return,
                other if attempt == 50 => panic!("topic {name}: {other:?}"),
                _ => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }

    /// Sends messages with these values; `None` has no value.
    pub fn produce(&self, topic: &str, values: impl Iterator<Item = Option<String>>) {
        self.produce_pairs(
            topic,
            values
                .enumerate()
                .map(|(i, value)| (i.to_string().into_bytes(), value.map(String::into_bytes))),
        );
    }

    /// Sends messages with these keys and values.
    pub fn produce_pairs(
        &self,
        topic: &str,
        messages: impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)>,
    ) {
        let producer: BaseProducer =
            self.config().set("compression.type", self.compression).create().expect("a producer");
        for (key, value) in messages {
            let mut record = BaseRecord::to(topic).key(&key);
            record.payload = value.as_ref();
            while let Err((_, back)) = producer.send(record) {
                producer.poll(Duration::from_millis(10));
                record = back;
            }
        }
        producer.flush(Duration::from_secs(60)).expect("all messages are taken");
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConsumedMessage {
    pub partition: i32,
    pub key: Option<String>,
    pub value: Option<String>,
}

impl KafkaBroker {
    /// All committed messages of a topic.
    pub fn read(&self, topic: &str) -> Vec<ConsumedMessage> {
        let mut config = self.config();
        config
            .set("group.id", "reader")
            .set("enable.partition.eof", "true")
            .set("isolation.level", "read_committed");
        let consumer: BaseConsumer = config.create().expect("a consumer");
        let metadata = consumer
            .fetch_metadata(Some(topic), Duration::from_secs(10))
            .expect("the topic is there");
        let partitions: Vec<i32> =
            metadata.topics()[0].partitions().iter().map(|p| p.id()).collect();
        let mut list = TopicPartitionList::new();
        partitions.iter().for_each(|p| {
            list.add_partition_offset(topic, *p, Offset::Beginning).expect("a partition")
        });
        consumer.assign(&list).expect("partitions are assigned");
        let text =
            |bytes: Option<&[u8]>| bytes.map(|b| String::from_utf8(b.to_vec()).expect("text"));
        let (mut told, mut left) = (Vec::new(), partitions.len());
        while left > 0 {
            match consumer.poll(Duration::from_secs(20)).expect("an answer") {
                Ok(m) => told.push(ConsumedMessage {
                    partition: m.partition(),
                    key: text(m.key()),
                    value: text(m.payload()),
                }),
                Err(KafkaError::PartitionEOF(_)) => left -= 1,
                Err(error) => panic!("{topic}: {error}"),
            }
        }
        told
    }

    /// Suspends or resumes the broker's process.
    pub fn hold(&self, still: bool) {
        let signal = if still { "-STOP" } else { "-CONT" };
        assert!(
            Command::new("kill")
                .args([signal, &self.child.id().to_string()])
                .status()
                .expect("kill runs")
                .success()
        );
    }
}

impl Drop for KafkaBroker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
